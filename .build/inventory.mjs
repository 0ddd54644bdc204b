/**
 * Lists the packages that are built into cachemesh, in two files.
 *
 * An audit of an application does not see these packages. `sbom.cdx.json` names them to scanners, in the format
 * CycloneDX. `licences.txt` has the text of each licence, because most of them demand that it comes along. Many
 * packages name their licence and have no file with its text. Its standard text then follows once, at the end.
 *
 * Both files contain no date and no random number. So the same packages always give the same files.
 */
import { existsSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'

const STANDARD_TEXTS = join(import.meta.dirname, 'licences')
const own = readPackage(join(import.meta.dirname, '..'))

/** Describes the packages in these folders, and writes both files into a folder. */
export function writeInventory(folders, into) {
  const packages = new Map(folders.map(readPackage).map(each => [each.purl, each]))
  const sorted = [...packages].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, each]) => each)
  writeFileSync(join(into, 'sbom.cdx.json'), `${JSON.stringify(sbomOf(sorted))}\n`)
  writeFileSync(join(into, 'licences.txt'), licencesOf(sorted))
}

function readPackage(folder) {
  const { name, version, license, repository, author } = JSON.parse(readFileSync(join(folder, 'package.json'), 'utf8'))
  const source = typeof repository === 'string' ? repository : repository?.url
  const maker = typeof author === 'string' ? author : author?.name
  return { folder, name, version, license, source, maker, purl: `pkg:npm/${name.replace('@', '%40')}@${version}` }
}

function sbomOf(packages) {
  return {
    $schema: 'http://cyclonedx.org/schema/bom-1.6.schema.json',
    bomFormat: 'CycloneDX',
    specVersion: '1.6',
    version: 1,
    metadata: { component: componentOf(own) },
    components: packages.map(componentOf)
  }
}

function componentOf({ name, version, license, purl }) {
  const [, group, plainName] = /^(?:(@[^/]+)\/)?(.+)$/.exec(name)
  return {
    type: 'library',
    'bom-ref': purl,
    ...(group === undefined ? {} : { group }),
    name: plainName,
    version,
    licenses: [{ expression: license }],
    purl
  }
}

function licencesOf(packages) {
  const standardIds = new Set()
  const parts = packages.map(each => {
    const texts = licenceFilesOf(each.folder)
    if (texts.length > 0) return [headOf(each), ...texts].join('\n\n')
    const id = standardLicenceOf(each)
    standardIds.add(id)
    return `${headOf(each)}\n\nThe text of ${id} is at the end of this file.`
  })
  const standardTexts = [...standardIds].map(id => readFileSync(join(STANDARD_TEXTS, `${id}.txt`), 'utf8').trim())
  const line = '-'.repeat(80)
  return `cachemesh contains these packages. Their modules are joined, and parts that it never runs are left out.\n\n${[...parts, ...standardTexts].join(`\n\n${line}\n\n`)}\n`
}

function headOf({ name, version, license, maker, source }) {
  const facts = [`licence: ${license}`, maker && `author: ${maker}`, source && `source: ${source}`]
  return [`${name} ${version}`, ...facts.filter(Boolean)].join('\n')
}

function licenceFilesOf(folder) {
  const files = readdirSync(folder).filter(file => /^(licen[cs]e|notice)\b/i.test(file))
  return files.sort().map(file => readFileSync(join(folder, file), 'utf8').trim())
}

function standardLicenceOf({ name, license }) {
  const id = license.split(' OR ').find(each => existsSync(join(STANDARD_TEXTS, `${each}.txt`)))
  if (id !== undefined) return id
  throw new Error(
    `Expected a licence file in the package ${name}, or a standard text of its licence ${license}, ` +
      `and found neither. Add the text to ${STANDARD_TEXTS}.`
  )
}
