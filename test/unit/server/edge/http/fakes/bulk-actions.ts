/** Fake bulk actions that record their arguments. */
import type {
  BulkActions,
  BulkFilter,
  BulkSlice,
} from "../../../../../../src/server/router/admin/bulk-actions.ts";

export class FakeBulkActions implements BulkActions {
  readonly filters: BulkFilter[] = [];
  readonly steps: BulkSlice[] = [];
  next: Buffer | null = null;

  count(_tenant: string, filter: BulkFilter) {
    this.filters.push(filter);
    return Promise.resolve({ count: 7, isExact: true });
  }

  change(_tenant: string, step: BulkSlice) {
    this.steps.push(step);
    return Promise.resolve({ changed: 3, rejected: 0, next: this.next });
  }
}
