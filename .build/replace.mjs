/**
 * Replaces text and modules in bundled code. A new version of a library or of the bundler may write that text or name that
 * module differently, and the package would then lack the change unnoticed. So a replacement that matches nothing fails
 * the build.
 */

/**
 * A plugin that replaces each match of `pattern` in the modules whose path matches `modules`. Without `modules`, it
 * replaces them in the files that the bundler writes.
 */
export function replaceText({ name, modules, pattern, replacement }) {
  const expected = `${pattern} in ${modules ?? 'the output'}`
  const replace = code => {
    const replaced = code.replaceAll(pattern, replacement)
    return replaced === code ? null : replaced
  }
  if (modules === undefined) return mustMatch({ name, expected, renderChunk: replace })
  return mustMatch({ name, expected, transform: (code, id) => (modules.test(id) ? replace(code) : null) })
}

/** A plugin with these hooks of the bundler. It fails the build if every call of them returned `null`, which means no match. */
export function mustMatch({ name, expected, ...hooks }) {
  let hasMatched = false
  const plugin = {
    name,
    generateBundle() {
      if (hasMatched) return
      throw new Error(
        `Expected ${expected}, got no match. ` +
          `Adapt the replacement "${name}" in .build to the new code, or remove it if it is no longer needed.`
      )
    }
  }
  for (const [hookName, hook] of Object.entries(hooks)) {
    plugin[hookName] = (...args) => {
      const result = hook(...args)
      hasMatched ||= result !== null
      return result
    }
  }
  return plugin
}
