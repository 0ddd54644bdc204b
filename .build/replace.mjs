/**
 * Replaces text in bundled code. A new version of a library or of the bundler may write that text differently, and the
 * package would then lack the change unnoticed. So a replacement that matches nothing fails the build.
 */

/**
 * A plugin that replaces each match of `pattern` in the modules whose path matches `modules`. Without `modules`, it
 * replaces them in the files that the bundler writes.
 */
export function replaceText({ name, modules, pattern, replacement }) {
  let hasMatched = false
  const replace = code => {
    const replaced = code.replaceAll(pattern, replacement)
    if (replaced === code) return null
    hasMatched = true
    return replaced
  }
  const hook = modules === undefined ? { renderChunk: replace } : { transform: { filter: { id: modules }, handler: replace } }
  return {
    name,
    ...hook,
    generateBundle() {
      if (hasMatched) return
      throw new Error(
        `Expected ${pattern} in ${modules ?? 'the output'}, got no match. ` +
          `Adapt the replacement "${name}" in .build to the new code, or remove it if it is no longer needed.`
      )
    }
  }
}
