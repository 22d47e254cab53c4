/** What a change of the members does to the majority (Raft paper, section 5.2). Learners do not count. */

export interface Voters {
  total: number;
  running: number;
}

export const quorumOf = (total: number) => Math.floor(total / 2) + 1;

/** How many further members may fail. Negative: the cluster does not serve. */
export const tolerance = ({ total, running }: Voters) => running - quorumOf(total);

export function votersOf(members: { isLearner: boolean; isRunning: boolean }[]): Voters {
  const voters = members.filter((member) => !member.isLearner);
  return { total: voters.length, running: voters.filter((member) => member.isRunning).length };
}
