/**
 * Declares what each string and bytes field of the client messages names (common/base/task/references.ts),
 * and enforces the rights that depend only on the value (server/auth/rights.ts). A node does not start if
 * the .proto files have a field that is missing here.
 */
import type { PackageDefinition } from "@grpc/proto-loader";
import type { CreateFrame } from "../../../common/api/protobuf/create-coder.ts";
import type { ReadyEvent } from "../../../common/api/protobuf/ready-coder.ts";
import { assert, present } from "../../../common/base/assert.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { protoNameOf, taskFieldList, taskFieldOf } from "../../../common/base/task/fields.ts";
import type { Reference } from "../../../common/base/task/references.ts";
import type { Identity } from "../../auth/authenticator.ts";
import { rights, type ValueRight } from "../../auth/rights.ts";

type ValueReference = {
  [Name in Reference]: (typeof rights)[Name] extends string ? never : Name;
}[Reference];

type Reader<Message> = (message: Message) => string | readonly string[] | undefined;

/** The fields by their names in the .proto file. One whose value decides comes with its reader. */
type Declarations<Message = never> = Readonly<
  Record<string, Exclude<Reference, ValueReference> | readonly [ValueReference, Reader<Message>]>
>;

const createTask: Declarations<CreateFrame> = {
  command: ["queue", ({ queue }) => queue],
  idempotency_key: ["idempotencyKey", ({ idempotencyKey }) => idempotencyKey || undefined],
  payload: "nothing",
  run_id: "newId",
  unique_key: "nothing",
  unique_for: "nothing",
  on_duplicate: "nothing",
  starts_run: "newId",
  ...Object.fromEntries(
    taskFieldList.flatMap((field) => {
      if (field.form === "number") return [];
      const read = ({ fields }: CreateFrame) => (fields ? taskFieldOf(fields, field) : undefined);
      const hasValueRight = typeof rights[field.names] === "object";
      return [[protoNameOf(field), hasValueRight ? [field.names, read] : field.names]];
    }),
  ),
};

const ready: Declarations<ReadyEvent> = { commands: ["queue", ({ queues }) => queues] };

/** By the full name of the message. */
export const grpcFields: Readonly<Record<string, Declarations>> = {
  "producerpb.Hello": { token: "nothing" },
  "producerpb.CreateTask": createTask,
  "producerpb.CreateTaskBatch": { run_id: "newId" },
  "workerpb.Hello": { token: "nothing", worker_id: "nothing" },
  "workerpb.Ready": ready,
  "workerpb.Result": {
    task_id: "leasedTask",
    status: "nothing",
    result_json: "nothing",
    error: "nothing",
  },
  "workerpb.Nack": { task_id: "leasedTask", reason: "nothing" },
  "workerpb.Exception": { type: "nothing", message: "nothing", stack: "nothing" },
  "workerpb.ExceptionCause": { type: "nothing", message: "nothing", stack: "nothing" },
  "workerpb.Heartbeat": { task_id: "leasedTask", log: "nothing" },
  "workerpb.Progress": { text: "nothing" },
  "workerpb.Abandon": { task_id: "leasedTask" },
};

/** Returns a function that finds the first field of a message that a token may not send. */
function checkerOf<Message>(declarations: Declarations<Message>) {
  const checks = Object.entries(declarations).flatMap(([field, declared]) => {
    if (typeof declared === "string") return [];
    const right: ValueRight = rights[declared[0]];
    // Preallocated, because a frame can hold half a million tasks that fail for the same reason.
    const error = new QueueError("permission_denied", right.denial(), { field });
    return [{ right, read: declared[1], field, error }];
  });
  return (identity: Identity, message: Message): QueueError | null => {
    for (const { right, read, field, error } of checks) {
      const value = read(message);
      if (value === undefined) continue;
      if (typeof value === "string") {
        if (!right.allows(identity, value)) return error;
        continue;
      }
      const denied = value.find((one) => !right.allows(identity, one));
      if (denied !== undefined) return new QueueError(error.code, right.denial(denied), { field });
    }
    return null;
  };
}

/** Checks the task at the frame's cursor. */
export const findCreateDenial = checkerOf(createTask);
export const findReadyDenial = checkerOf(ready);

interface FieldDescriptor {
  readonly name: string;
  readonly type: string;
  readonly typeName: string;
}

/**
 * Asserts that a message and those that it contains have no undeclared field.
 * @param message - its full name
 */
export function assertFieldsDeclared(definitions: PackageDefinition, message: string): void {
  const descriptor = present(definitions[message], message).type;
  const { field: fields } = descriptor as { readonly field: readonly FieldDescriptor[] };
  const scope = message.slice(0, message.lastIndexOf("."));
  for (const { name, type, typeName } of fields) {
    if (type === "TYPE_MESSAGE") {
      const inner = typeName.replace(/^\./u, "");
      assertFieldsDeclared(definitions, inner in definitions ? inner : `${scope}.${inner}`);
    } else if (type === "TYPE_STRING" || type === "TYPE_BYTES") {
      const isDeclared = grpcFields[message]?.[name] !== undefined;
      assert(isDeclared, "every string field declares what it names", message, name);
    }
  }
}
