/**
 * The binary form of a request body, for the routes that accept it. It holds the same fields as the JSON
 * form, and passes the same validation, but needs no scanning. A value is a tag, and then:
 *
 *   false, true   nothing
 *   count         a varint
 *   number        a double
 *   text          UTF-8, sized
 *   document      JSON, sized. It is the form of the fields with the application's data.
 *   list          the number of items as a varint, and the items
 *   object        the number of fields u8, and for each its name, sized, and its value
 *
 * A field that is not set is left out. The body is an object.
 */

export const binaryMediaType = "application/vnd.quorumq.binary";

export const valueTags = {
  false: 0,
  true: 1,
  count: 2,
  number: 3,
  text: 4,
  document: 5,
  list: 6,
  object: 7,
} as const;
