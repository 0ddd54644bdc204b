/** Collects the fields of a type, including inherited ones, so that a reader sees all options of a call in one table. */
import type { ESTree } from 'rolldown/utils'
import { callableOf, type Declaration, type Module } from './declarations.ts'

/** These types are documented once, and linked from everywhere else. */
export const SHARED_TYPES: Readonly<Record<string, string>> = {
  CallOptions: 'the [call options](types.md#interface-calloptions) (`signal`, `timeout`)',
  MeshOptions: 'the [options of a mesh](../options.md#options-of-a-mesh)',
  CacheOptions: 'the [options of a cache](../options.md#options-of-a-cache)',
  CounterOptions: 'the [options of a counter](../options.md#options-of-a-counter)',
  WriteBehindOptions: 'the [options of `writeBehind`](../options.md#writebehind)',
  CommandReplies: 'the [commands of `apply`](../redis-commands.md#commands-in-node)'
}

/** A field, or the link to a shared type. */
export type Field = Declaration | string

export function fieldsOf(type: ESTree.Node, module: Module): Field[] {
  switch (type.type) {
    case 'TSTypeLiteral':
    case 'ClassDeclaration':
      return ownFieldsOf(type, module)
    case 'TSInterfaceDeclaration':
      return [...ownFieldsOf(type, module), ...type.extends.flatMap(base => fieldsOf(base, module))]
    case 'TSIntersectionType':
      return type.types.flatMap(part => fieldsOf(part, module))
    case 'TSTypeAliasDeclaration':
      return fieldsOf(type.typeAnnotation, module)
    case 'TSInterfaceHeritage':
      return fieldsOfName(module.text(type.expression), type.typeArguments?.params ?? [], module)
    case 'TSTypeReference':
      return fieldsOfName(module.text(type.typeName), type.typeArguments?.params ?? [], module)
    default:
      return []
  }
}

function ownFieldsOf(type: ESTree.Node, module: Module): Declaration[] {
  return module.membersOf(type).filter(member => callableOf(member) === undefined)
}

function fieldsOfName(name: string, [base, keys]: readonly ESTree.TSType[], module: Module): Field[] {
  if (name === 'Partial' && base) return fieldsOf(base, module)
  if ((name === 'Pick' || name === 'Omit') && base && keys) {
    const names = namesIn(keys, module)
    const list = names.map(key => `\`${key}\``).join(', ')
    return fieldsOf(base, module).flatMap((field): Field[] => {
      if (typeof field === 'string') return [name === 'Pick' ? `${list} from ${field}` : `${field} except ${list}`]
      return names.includes(field.name) === (name === 'Pick') ? [field] : []
    })
  }
  const link = SHARED_TYPES[name]
  return link === undefined ? module.find(name).flatMap(found => fieldsOf(found.node, found.module)) : [link]
}

/** The strings in a union such as `'ttl' | OriginOption`. */
function namesIn(type: ESTree.Node, module: Module): string[] {
  if (type.type === 'TSUnionType') return type.types.flatMap(part => namesIn(part, module))
  if (type.type === 'TSTypeAliasDeclaration') return namesIn(type.typeAnnotation, module)
  if (type.type === 'TSLiteralType') return [module.text(type).slice(1, -1)]
  return module.find(module.text(type)).flatMap(found => namesIn(found.node, found.module))
}
