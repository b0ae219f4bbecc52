// For dialogs whose request may need the admin key. No endpoint tells in advance whether it does.

import { adminCall, keys } from "../api.js";
import { needsKey } from "../errors.js";
import { fill, h } from "../lib/dom.js";
import { field, input } from "../ui/controls.js";

/** @import { Request } from "../api.js" */

/** `element` stays empty until the cluster refuses a `call`, and then asks for the key. */
export function adminKeyPrompt() {
  const key = input({ type: "password", required: true });
  const element = h("div", "slot");
  /** @param {Request} request */
  async function call(request) {
    const admin = key.value || keys.admin;
    try {
      await adminCall({ ...request, key: admin });
    } catch (error) {
      if (needsKey(error)) {
        fill(element, field("Admin key", key, "It stays in this tab's memory."));
        key.focus();
      }
      throw error;
    }
    keys.admin = admin;
  }
  return { element, call };
}
