/** Types of the HTTP client's calls for ownership groups. */

/** A group as it appears in a list. */
export interface GroupSummary {
  readonly group: string;
  readonly members: number;
  readonly resources: number;
  /** The number of resources that have no owner and are not paused. */
  readonly unowned: number;
}

/** The current state of a group. */
export interface GroupRecord extends GroupSummary {
  readonly memberList: readonly {
    readonly member: string;
    readonly owned: number;
    readonly weight: number;
    readonly isStandby: boolean;
  }[];
  readonly resourceList: readonly {
    readonly resource: string;
    /** The owning member, or undefined if there is none. */
    readonly owner: string | undefined;
    /** The owner's fencing token, or 0 without an owner. */
    readonly token: number;
    /** When the owner acquired the resource, in RFC 3339 format. */
    readonly since: string | undefined;
    readonly isPaused: boolean;
  }[];
}

/** An admin action on the resources of a group. */
export type ResourceAction = "add" | "remove" | "pause" | "resume";
