/** The request handlers of another thread of this process, by name. */
export type Answers = { readonly [question: string]: (options: never) => Promise<unknown> }

export interface Thread<A extends Answers> {
  /** Sends a request. Rejects if the thread exits before it has replied. Options and results are plain values. */
  request<Name extends keyof A>(name: Name, options: Parameters<A[Name]>[0]): ReturnType<A[Name]>
  /** Resolves with the reason when the thread has exited. */
  readonly ended: Promise<Error>
  stop(): Promise<unknown>
  /** Makes the thread exit, and blocks briefly until its listeners for 'exit' have run. */
  exitSync(): void
}
