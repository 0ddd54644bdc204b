/** Copies the files that no compiler handles: the page of the dashboard with its chart library, and that of the example. */
import { copyFileSync, cpSync, mkdirSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { dirname, join } from 'node:path'

const root = join(import.meta.dirname, '..')
const page = join(root, 'dist', 'commonjs', 'page')
const chart = dirname(createRequire(import.meta.url).resolve('uplot/package.json'))

mkdirSync(page, { recursive: true })
cpSync(join(root, 'lib', 'integrations', 'dashboard', 'page'), page, { recursive: true })
copyFileSync(join(chart, 'dist', 'uPlot.iife.min.js'), join(page, 'uplot.js'))
copyFileSync(join(chart, 'dist', 'uPlot.min.css'), join(page, 'uplot.css'))
copyFileSync(join(chart, 'LICENSE'), join(page, 'uplot.LICENSE'))
// Next.js reads all files around the code that it runs. The code is CommonJS, and the page is not.
writeFileSync(join(page, 'package.json'), '{ "type": "module" }\n')
// The programs of the tests run the single modules.
cpSync(page, join(root, 'dist', 'lib', 'integrations', 'dashboard', 'page'), { recursive: true })
copyFileSync(join(root, 'demo', 'auction', 'page.html'), join(root, 'dist', 'demo', 'auction', 'page.html'))
