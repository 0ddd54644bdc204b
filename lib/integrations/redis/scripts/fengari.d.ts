/** `fengari` has no types of its own. */
declare module 'fengari' {
  const fengari: import('./lua.ts').Fengari
  export default fengari
}
