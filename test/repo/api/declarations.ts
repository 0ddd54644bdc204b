/**
 * Reads the exported declarations of the package, with their doc comments, from the sources.
 *
 * TypeDoc and API Extractor are built on the JavaScript API of the compiler, which TypeScript 7 does not have. TypeDoc 0.28
 * accepts TypeScript up to 6.0, and API Extractor 7.61 brings a second compiler of that version. So this uses the parser of
 * the bundler. It sees only syntax: a signature is shown as it is written, without inferred types.
 */
import { readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { type ESTree, parseSync } from 'rolldown/utils'
import { type DocComment, parseDocComment } from './doc-comment.ts'

/** A function, one overload of it, a type, a class, a constant, or a member of a type or class. */
export interface Declaration<Node extends ESTree.Span = ESTree.Node> {
  readonly name: string
  readonly node: Node
  readonly doc: DocComment
  readonly module: Module
}

const modules = new Map<string, Module>()

export function moduleAt(path: string): Module {
  const module = modules.get(path) ?? new Module(path)
  modules.set(path, module)
  return module
}

export class Module {
  readonly #path: string
  readonly #source: string
  readonly #parsed: ReturnType<typeof parseSync>

  constructor(path: string) {
    this.#path = path
    this.#source = readFileSync(path, 'utf8')
    this.#parsed = parseSync(path, this.#source)
  }

  /** All that the module exports, in the order of its source. */
  exports(): Declaration[] {
    const exported = this.#parsed.program.body.flatMap(statement => {
      if (statement.type === 'ExportDefaultDeclaration') return this.#declaredBy(statement)
      if (statement.type !== 'ExportNamedDeclaration') return []
      return [
        ...this.#declaredBy(statement),
        ...statement.specifiers.flatMap(({ local }) => this.find(this.text(local)))
      ]
    })
    return exported.filter(({ doc }) => !doc.isHidden)
  }

  /** The declarations that a name refers to in this module. There are none for globals and for other packages. */
  find(name: string): Declaration[] {
    return this.#parsed.program.body.flatMap(statement => {
      const isFromElsewhere = statement.type === 'ImportDeclaration' || statement.type === 'ExportNamedDeclaration'
      if (!isFromElsewhere || !statement.source?.value.startsWith('.'))
        return this.#declaredBy(statement).filter(declaration => declaration.name === name)
      const hasName = statement.specifiers.some(({ local }) => this.text(local) === name)
      return hasName ? moduleAt(join(dirname(this.#path), statement.source.value)).find(name) : []
    })
  }

  /** The public members of an interface, a class or an object type, without inherited ones. A call signature is `()`. */
  membersOf(type: ESTree.Node): Declaration[] {
    const isDeclared = type.type === 'TSInterfaceDeclaration' || type.type === 'ClassDeclaration'
    const nodes: ESTree.Node[] = isDeclared ? type.body.body : type.type === 'TSTypeLiteral' ? type.members : []
    return nodes
      .filter(node => !('computed' in node && node.computed))
      .map(node => this.#declaration('key' in node ? this.text(node.key) : '()', node, node))
      .filter(({ name, doc }) => !name.startsWith('#') && name !== 'constructor' && !doc.isHidden)
  }

  text({ start, end }: ESTree.Span): string {
    return this.#source.slice(start, end)
  }

  #declaredBy(statement: ESTree.Node): Declaration[] {
    const node = 'declaration' in statement ? statement.declaration : statement
    if (node === null) return []
    if (node.type === 'VariableDeclaration')
      return node.declarations.map(constant => this.#declaration(this.text(constant.id), constant, statement))
    if ('id' in node && node.id) return [this.#declaration(this.text(node.id), node, statement)]
    return statement.type === 'ExportDefaultDeclaration' ? [this.#declaration('default', node, statement)] : []
  }

  #declaration(name: string, node: ESTree.Node, statement: ESTree.Span): Declaration {
    const comment = this.#parsed.comments.findLast(({ end }) => end <= statement.start)
    const isAttached =
      comment?.value.startsWith('*') && /^\n? *$/.test(this.#source.slice(comment.end, statement.start))
    return { name, node, module: this, doc: parseDocComment(comment && isAttached ? comment.value : '') }
  }
}

type Callable = ESTree.Function | ESTree.TSMethodSignature | ESTree.TSCallSignatureDeclaration

/** The parameters and the return type of a function or method. Undefined for any other declaration. */
export function callableOf({ node }: Declaration): Callable | undefined {
  switch (node.type) {
    case 'FunctionDeclaration':
    case 'TSDeclareFunction':
    case 'TSMethodSignature':
    case 'TSCallSignatureDeclaration':
      return node
    case 'MethodDefinition':
      return node.kind === 'method' ? node.value : undefined
    default:
      return undefined
  }
}

export interface Parameter {
  /** A destructured parameter has no name in the source, and is called `options`. */
  readonly name: string
  readonly isOptional: boolean
  readonly type: ESTree.TSType | undefined
}

export function parametersOf(declaration: Declaration): Parameter[] {
  return (callableOf(declaration)?.params ?? []).map(parameter => {
    const hasDefault = parameter.type === 'AssignmentPattern'
    const target = hasDefault ? parameter.left : parameter
    const { optional, typeAnnotation } = target as {
      optional?: boolean
      typeAnnotation?: ESTree.TSTypeAnnotation | null
    }
    const name = /^[.\w]+/.exec(declaration.module.text(target))?.[0] ?? 'options'
    return { name, isOptional: hasDefault || optional === true, type: typeAnnotation?.typeAnnotation }
  })
}

/** Groups the overloads of each function or method. Callers cannot use the signature of an implementation. */
export function overloadsOf(declarations: readonly Declaration[]): [Declaration, ...Declaration[]][] {
  const groups = new Map<string, [Declaration, ...Declaration[]]>()
  for (const declaration of declarations) {
    const group = groups.get(declaration.name)
    if (group === undefined) groups.set(declaration.name, [declaration])
    else if (declaration.node.type !== 'FunctionDeclaration') group.push(declaration)
  }
  return [...groups.values()]
}
