/** A module that an application loads with `--import`, like a tracer. */
console.log('preloaded')
