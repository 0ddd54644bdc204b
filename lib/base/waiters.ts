/** Callbacks that wait for the same event. Unlike the listeners of a `Signal`, each is called only once. */
export class Waiters extends Set<() => void> {
  /** A waiter may begin to wait again at once. */
  wakeAll(): void {
    if (this.size === 0) return
    const all = [...this]
    this.clear()
    for (const wake of all) wake()
  }

  /** Resolves at the next `wakeAll`, or after `ms`. */
  next(clock: { after(ms: number, fn: () => void): () => void }, ms: number | undefined): Promise<void> {
    return new Promise(resolve => {
      const wake = (): void => {
        this.delete(wake)
        disarm?.()
        resolve()
      }
      const disarm = ms === undefined ? undefined : clock.after(ms, wake)
      this.add(wake)
    })
  }
}
