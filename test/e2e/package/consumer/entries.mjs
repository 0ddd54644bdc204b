// Loads each entry of the package in both ways, and prints its exports. They must be the same things.
import { createRequire } from 'node:module'

const require = createRequire(import.meta.url)
const { exports } = require('cachemesh/package.json')

for (const path of Object.keys(exports)) {
  const name = path.replace('.', 'cachemesh')
  // `cachemesh/register` exports nothing, and starts a member when it is loaded.
  if (path === './package.json' || path === './register') continue
  const imported = await import(name)
  const required = require(name)
  const names = Object.keys(imported)
  if (names.length === 0) throw new Error(`${name} exports nothing`)
  const other = names.filter(each => imported[each] !== required[each])
  if (other.length > 0) throw new Error(`${name} gives another ${other} to import than to require`)
  console.log(name, names.join(' '))
}
