/**
 * A witness is a small table that all processes of a mesh can reach, usually in the application's database. It decides
 * which side of a split serves, and lists the addresses of the members.
 *
 * It only stores rows. What they mean, when they expire, and when to reconnect is decided in `cluster/membership`, so
 * an implementation needs no clock, no timer and no retries. `test/conformance/witness` checks these guarantees.
 */

/** One row of a witness. */
export interface WitnessRow {
  /** Identifies the row within its mesh. It has at most 128 ASCII characters, and is case-sensitive. */
  readonly id: string
  /** A positive safe integer that rises with each change of the row. */
  readonly version: number
  /** A string that only cachemesh interprets. It is usually a few hundred bytes long, and at most 1 MB. */
  readonly data: string
}

/**
 * A table that all processes share, such as `postgresWitness()`. Implement it to use another database.
 *
 * A member opens one connection, and makes one call at a time. If a call fails or takes more than 5 s, it closes the
 * connection and opens a new one.
 */
export interface Witness {
  /**
   * Opens a connection to the rows of one mesh in one region. `region` is empty if there are no regions. A `MeshError`
   * with the code `ERR_MESH_OPTION` reports a wrong setup, and makes `createMesh` fail. Any other error is retried.
   */
  connect(scope: { readonly mesh: string; readonly region: string }): Promise<WitnessConnection>
}

/** The rows of one mesh in one region. */
export interface WitnessConnection {
  /**
   * The host name or IP address of the database. If the first member of a mesh has several addresses, it announces the
   * one that leads there.
   */
  readonly host?: string | undefined
  /**
   * Stores the row, unless one with the same id and the same or a higher version is stored. The comparison and the
   * write must be atomic: of two processes that write the same version, exactly one succeeds. The other gets no error.
   */
  write(row: WitnessRow): Promise<void>
  /** Returns all rows, in any order. It must see every write that has resolved, so it cannot use a read replica. */
  read(): Promise<readonly WitnessRow[]>
  /** Deletes the row, if there is one. */
  remove(id: string): Promise<void>
  /** Closes the connection. It may be called while another call hangs. */
  close(): void | Promise<void>
}
