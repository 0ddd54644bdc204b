/**
 * Renders a page of the API reference. Its code blocks are marked `typescript`, because blocks marked `ts` are whole
 * programs that a test runs. These are fragments, which `examples.test.ts` compiles.
 */
import type { ESTree } from 'rolldown/utils'
import { isCalledByApplications, methodsOf, type Page } from './contents.ts'
import { callableOf, type Declaration, overloadsOf, parametersOf } from './declarations.ts'
import { oneLine } from './doc-comment.ts'
import { type Field, fieldsOf, SHARED_TYPES } from './fields.ts'

const NOTICE = '<!-- Generated from the doc comments in lib. Edit those, and run `npm run docs`. -->'
/** A longer signature gets one line for each parameter. */
const SIGNATURE_CHARS_MAX = 80

/** Paragraphs of Markdown. Empty ones are left out. */
type Blocks = readonly string[]

export function markdownOf(page: Page, pages: readonly Page[]): string {
  const groups = overloadsOf(page.declarations).sort(([a], [b]) => rankOf(a, page) - rankOf(b, page))
  const sections = groups.flatMap(group =>
    callableOf(group[0]) ? functionSection(`## ${group[0].name}()`, group, pages) : typeSection(group[0], pages)
  )
  return `${[`# ${page.title}`, NOTICE, page.introduction, ...sections].filter(Boolean).join('\n\n')}\n`
}

/** A page begins with its main subject. Then come functions, types with methods, and plain data. */
function rankOf(declaration: Declaration, { title }: Page): number {
  if ([title, 'createMesh', 'sharedMesh', 'MeshError'].includes(declaration.name)) return 0
  if (callableOf(declaration)) return 1
  return methodsOf(declaration).length > 0 ? 2 : 3
}

/** The compiler needs special overloads first, and a reader the usual one, which is the one that explains its parameters. */
function functionSection(heading: string, overloads: readonly Declaration[], pages: readonly Page[]): Blocks {
  const sorted = overloads.toSorted((a, b) => b.doc.params.length - a.doc.params.length)
  return [
    heading,
    ...sorted.flatMap((overload, i) => [i > 0 ? '**Overload**' : '', ...signatureBlocks(overload, pages)])
  ]
}

function signatureBlocks(declaration: Declaration, pages: readonly Page[]): Blocks {
  const { description, params, returns, throws, examples } = declaration.doc
  const signature = signatureOf(declaration)
  const types = typeLinks(signature, declaration, pages)
  // An overload without an example only refines the types of another one.
  if (examples.length === 0) return [code(signature), description]
  return [
    code(signature),
    description,
    ...titled('Parameters', [list(params.map(({ name, text }) => `\`${name}\`: ${text}`))]),
    ...titled('Options', fieldBlocks('Option', optionsOf(declaration))),
    returns === undefined ? '' : `**Returns** ${returns.replace(/^./, first => first.toLowerCase())}`,
    ...titled('Errors', [list(throws.map(withErrorLinks))]),
    ...titled('Example', examples.map(code)),
    types.length === 0 ? '' : `Types: ${types.join(', ')}`
  ]
}

/** Fields that are declared inside the signature have no comment. The description covers them. */
function optionsOf(declaration: Declaration): Field[] {
  const type = parametersOf(declaration).find(({ name }) => /options$/i.test(name))?.type
  const fields = type === undefined ? [] : fieldsOf(type, declaration.module)
  return fields.filter(field => typeof field === 'string' || field.doc.description !== '')
}

function signatureOf(declaration: Declaration): string {
  const { name, module } = declaration
  const { typeParameters, returnType } = callableOf(declaration) ?? {}
  const text = (node: ESTree.Span | null | undefined): string => (node ? module.text(node) : '')
  const parameters = parametersOf(declaration).map(
    ({ name, isOptional, type }) => `${name}${isOptional ? '?' : ''}${type ? `: ${text(type)}` : ''}`
  )
  const around = (inner: string): string =>
    `${name.replace('()', '')}${text(typeParameters)}(${inner})${text(returnType)}`
  const short = around(parameters.join(', '))
  if (short.length <= SIGNATURE_CHARS_MAX || parameters.length === 0) return short
  return around(`\n  ${parameters.map(parameter => parameter.replaceAll('\n  ', '\n')).join(',\n  ')}\n`)
}

function typeSection(type: Declaration, pages: readonly Page[]): Blocks {
  const { name, node, module, doc } = type
  const methods = overloadsOf(methodsOf(type))
  const instance = name.replace(/^./, first => first.toLowerCase())
  return [
    `## ${headingOf(type)}`,
    doc.description,
    ...shapeBlocks(type),
    ...module.membersOf(node).flatMap(member => (member.name === '()' ? signatureBlocks(member, pages) : [])),
    ...titled('Example', doc.examples.map(code)),
    ...methods.flatMap(overloads => {
      const [method] = overloads
      const isStatic = 'static' in method.node && method.node.static
      return functionSection(`### ${isStatic ? name : instance}.${method.name}()`, overloads, pages)
    })
  ]
}

/** What a type consists of, apart from its methods. */
function shapeBlocks(type: Declaration): Blocks {
  const { name, node, module } = type
  if (name === 'default') return []
  if (name in SHARED_TYPES && name !== 'CallOptions') return [`See ${SHARED_TYPES[name]}.`]
  if (node.type !== 'TSInterfaceDeclaration' && node.type !== 'ClassDeclaration') return [code(module.text(node))]
  const head = code(oneLine(module.text({ start: node.start, end: node.body.start })).trim())
  if (!isCalledByApplications(type)) return [node.type === 'ClassDeclaration' ? head : code(module.text(node))]
  const title = name.endsWith('Options') ? 'Option' : name.endsWith('Events') ? 'Event' : 'Property'
  return [head, ...fieldBlocks(title, fieldsOf(node, module))]
}

function headingOf({ name, node }: Declaration): string {
  if (name === 'default') return 'Default export'
  const kinds: Readonly<Record<string, string>> = {
    TSInterfaceDeclaration: 'Interface',
    TSTypeAliasDeclaration: 'Type',
    ClassDeclaration: 'Class'
  }
  return `${kinds[node.type] ?? 'Constant'}: ${name}`
}

function fieldBlocks(title: string, fields: readonly Field[]): Blocks {
  const links = [...new Set(fields.filter(field => typeof field === 'string'))]
  const rows = fields.filter(field => typeof field !== 'string').map(rowOf)
  const table = rows.length === 0 ? '' : [`| ${title} | Type | Description |`, '|---|---|---|', ...rows].join('\n')
  return [table, links.length === 0 ? '' : `${table === '' ? 'Takes' : 'Also takes'} ${links.join(', and ')}.`]
}

function rowOf({ name, node, module, doc }: Declaration): string {
  const isOptional = 'optional' in node && node.optional
  const annotation =
    node.type === 'MethodDefinition' ? node.value.returnType : 'typeAnnotation' in node && node.typeAnnotation
  const written = annotation ? typeInOneLine(module.text(annotation)) : ''
  const type = isOptional ? written.replace(/ \| undefined$/, '') : written
  const description = oneLine(doc.description.replaceAll('\n- ', '<br>- ').replace(/^- /, '\\- '))
  const cells = [
    `\`${name}${isOptional ? '?' : ''}\``,
    type && (type.includes('`') ? `\`\` ${type} \`\`` : `\`${type}\``),
    description
  ]
  return `| ${cells.map(cell => cell.replaceAll('|', '\\|')).join(' | ')} |`
}

/** In the source, line breaks separate the fields of an object type, and a long union begins with a bar. */
function typeInOneLine(annotation: string): string {
  const bare = annotation.replace(/^:\s*\|?|\/\*\*[\s\S]*?\*\/|readonly (?=\w+\??:)/g, '')
  return oneLine(bare.replace(/(?<=[^\s{])\n\s*(?=\w+\??:)/g, '; ')).trim()
}

/** Links to the exported types in a signature. Those of options are left out, because their fields are listed. */
function typeLinks(signature: string, { module }: Declaration, pages: readonly Page[]): string[] {
  const names = [...new Set(signature.match(/\b[A-Z]\w+/g))].filter(name => !name.endsWith('Options'))
  const links = names
    .flatMap(name => module.find(name))
    .flatMap(type => {
      const page = pages.find(({ declarations }) => declarations.some(({ node }) => node === type.node))
      const anchor = headingOf(type).toLowerCase().replace(': ', '-')
      return page === undefined ? [] : `[\`${type.name}\`](${page.file}#${anchor})`
    })
  return [...new Set(links)]
}

function withErrorLinks(text: string): string {
  return text.replace(/`ERR_MESH_\w+`/g, '[$&](../errors.md)')
}

function titled(title: string, blocks: Blocks): Blocks {
  return blocks.some(Boolean) ? [`**${title}**`, ...blocks] : []
}

function list(items: readonly string[]): string {
  return items.map(item => `- ${item}`).join('\n')
}

function code(text: string): string {
  return `\`\`\`typescript\n${text}\n\`\`\``
}
