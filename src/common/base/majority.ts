/** Returns whether more than half of the voters pass a test. Unlike a vote, it needs a voter. */
export function hasMajority<T>(voters: readonly T[], test: (voter: T) => boolean): boolean {
  return 2 * voters.filter(test).length > voters.length;
}
