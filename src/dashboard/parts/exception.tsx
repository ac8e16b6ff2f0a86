/** An error with its class, message, stack and causes. All of its content is untrusted. */

import type { TaskException } from "../../common/base/task/exception.ts";
import { exceptionText, stackLines } from "../pure/stack.ts";
import { Words } from "./basic.tsx";
import { CopyButton } from "./tree.tsx";

export function Exception({ of: exception }: { readonly of: TaskException }) {
  return (
    <div class="exception">
      <CopyButton label="Copy the stack trace" text={() => exceptionText(exception)} />
      {[exception, ...(exception.causes ?? [])].map((thrown, i) => (
        <div key={i}>
          <p class="error-text">
            {i > 0 && <span class="soft">Caused by </span>}
            {thrown.type && <b>{thrown.message ? `${thrown.type}: ` : thrown.type}</b>}
            {thrown.message}
          </p>
          <ol class="stack">
            {stackLines(thrown).map(({ kind, text }, line) => (
              <li key={line} data-frame={kind}>
                <Words of={text.replace(/^ {1,4}(?=at )|^ {2}/u, "")} isPath />
              </li>
            ))}
          </ol>
        </div>
      ))}
    </div>
  );
}
