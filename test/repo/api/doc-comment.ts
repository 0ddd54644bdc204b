/** Splits a doc comment into its description and its tags. */

export interface DocComment {
  /** Markdown. */
  readonly description: string
  readonly params: readonly { readonly name: string; readonly text: string }[]
  readonly returns: string | undefined
  readonly throws: readonly string[]
  /** TypeScript, without a code fence. */
  readonly examples: readonly string[]
  /** `@internal` and `@hidden` keep a declaration out of the reference. The first also removes it from the types. */
  readonly isHidden: boolean
}

/** `comment` is the text between the delimiters. Other words with an `@`, such as decorators in examples, are no tags. */
export function parseDocComment(comment: string): DocComment {
  const text = comment.replace(/^ *\* ?/gm, '')
  const [description = '', ...blocks] = text.split(/^(?=@(?:param|returns|throws|example|internal|hidden)\b)/m)
  const tagged = (tag: string): string[] =>
    blocks.filter(block => block.startsWith(tag)).map(block => block.slice(tag.length).trim())
  return {
    description: description.trim().replace(/(?<!\n)\n(?!\n|- ) */g, ' '),
    params: tagged('@param').map(param => {
      const [name = '', ...words] = param.split(/\s+/)
      return { name, text: words.join(' ') }
    }),
    returns: tagged('@returns').map(oneLine)[0],
    throws: tagged('@throws').map(oneLine),
    examples: tagged('@example'),
    isHidden: [...tagged('@internal'), ...tagged('@hidden')].length > 0
  }
}

export function oneLine(text: string): string {
  return text.replace(/\s+/g, ' ')
}
