/**
 * Builds the dashboard of the website. Its files are those that every application serves, and one script more: `mesh.js`
 * brings the mesh and the dashboard's server into the browser.
 */
import { cpSync, readFileSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { dirname, join } from 'node:path'
import { rolldown } from 'rolldown'

const PAGE = join(import.meta.dirname, '..', '..', 'lib', 'integrations', 'dashboard', 'page')
const CHART = join(dirname(createRequire(import.meta.url).resolve('uplot/package.json')), 'dist')
const NODE = join(import.meta.dirname, 'node.cjs')
const FIRST_SCRIPT = '<script src="main.js" type="module">'

export async function buildLivePage(folder) {
  cpSync(PAGE, folder, { recursive: true, filter: file => !file.endsWith('locked.html') })
  cpSync(join(CHART, 'uPlot.iife.min.js'), join(folder, 'uplot.js'))
  cpSync(join(CHART, 'uPlot.min.css'), join(folder, 'uplot.css'))
  const html = readFileSync(join(PAGE, 'index.html'), 'utf8')
  if (!html.includes(FIRST_SCRIPT)) throw new Error(`The dashboard has no ${FIRST_SCRIPT}, so its mesh cannot start.`)
  writeFileSync(join(folder, 'index.html'), html.replace(FIRST_SCRIPT, `<script src="mesh.js" type="module"></script>\n    ${FIRST_SCRIPT}`))
  await bundleMesh(join(folder, 'mesh.js'))
}

async function bundleMesh(file) {
  const bundle = await rolldown({
    input: join(import.meta.dirname, 'mesh.js'),
    platform: 'browser',
    plugins: [{ name: 'without-node', resolveId: { order: 'pre', handler: id => (isOfNode(id) ? NODE : undefined) } }],
    transform: {
      inject: { Buffer: ['buffer', 'Buffer'] },
      define: { 'import.meta.dirname': '"."', 'process.stderr.isTTY': 'false', 'process.emitWarning': 'console.warn' }
    }
  })
  await bundle.write({ file, minify: true })
  await bundle.close()
}

/** `create.ts` connects a real mesh with Node. The simulator makes its own members. */
function isOfNode(id) {
  return id.startsWith('node:') || id === './create.ts'
}
