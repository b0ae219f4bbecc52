/**
 * Uploads a file to the object store, confirms it, and returns its ID.
 * @param {File} file
 * @returns {Promise<string>}
 */
export async function upload(file) {
  /** @type {(url: string, method: string, body?: BodyInit) => Promise<Response>} */
  const send = async (url, method, body) => {
    const response = await fetch(url, { method, body });
    if (!response.ok) throw new Error(`the upload failed with ${response.status}`);
    return response;
  };
  const form = new URLSearchParams({ name: file.name, size: String(file.size) });
  const { id, url } = await (await send("/files", "POST", form)).json();
  await send(url, "PUT", file);
  await send(`/files/${id}/confirm`, "POST");
  return id;
}
