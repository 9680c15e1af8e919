import { reject } from "./error";
import { Json, Kind } from "./json";

const MAX_DEPTH = 64;
const HEX = "0123456789abcdefABCDEF";

/** Parses JSON (RFC 8259). Invalid input or a repeated field rejects the merge. */
export function parse(text: string): Json {
  const parser = new Parser(text);
  const value = parser.value(0);
  parser.skipSpace();
  if (parser.at < text.length) parser.fail("trailing characters");
  return value;
}

class Parser {
  at: i32 = 0;

  constructor(private text: string) {}

  // Moves to the end of the input, which ends every loop.
  fail(why: string): void {
    reject(`invalid JSON: ${why} at character ${this.at + 1}`);
    this.at = this.text.length;
  }

  skipSpace(): void {
    while (this.take(" ") || this.take("\n") || this.take("\r") || this.take("\t")) {}
  }

  value(depth: i32): Json {
    if (depth > MAX_DEPTH) this.fail("nested too deeply");
    if (this.token("{")) return this.object(depth + 1);
    if (this.take("[")) return this.array(depth + 1);
    if (this.take('"')) return Json.string(this.string());
    if (this.take("true")) return Json.boolean(true);
    if (this.take("false")) return Json.boolean(false);
    if (this.take("null")) return new Json();
    return this.number();
  }

  private take(word: string): bool {
    const found =
      this.text.charCodeAt(this.at) == word.charCodeAt(0) && this.text.startsWith(word, this.at);
    if (found) this.at += word.length;
    return found;
  }

  private token(word: string): bool {
    this.skipSpace();
    return this.take(word);
  }

  private expect(word: string): void {
    if (!this.token(word)) this.fail("expected " + word);
  }

  private object(depth: i32): Json {
    const object = Json.object();
    if (this.token("}")) return object;
    do {
      this.expect('"');
      const name = this.string();
      if (object.has(name)) this.fail(`the field "${name}" appears twice`);
      this.expect(":");
      object.set(name, this.value(depth));
    } while (this.token(","));
    this.expect("}");
    return object;
  }

  private array(depth: i32): Json {
    const items = new Array<Json>();
    if (this.token("]")) return Json.array(items);
    do {
      items.push(this.value(depth));
    } while (this.token(","));
    this.expect("]");
    return Json.array(items);
  }

  private number(): Json {
    const start = this.at;
    this.take("-");
    if (!this.take("0")) this.digits();
    if (this.take(".")) this.digits();
    if (this.take("e") || this.take("E")) {
      if (!this.take("+")) this.take("-");
      this.digits();
    }
    return new Json(Kind.Number, this.text.substring(start, this.at));
  }

  private digits(): void {
    const start = this.at;
    while (((this.text.charCodeAt(this.at) - 0x30) as u32) < 10) this.at++;
    if (this.at == start) this.fail("expected a value");
  }

  // Starts after the opening quote.
  private string(): string {
    const parts = new Array<string>();
    while (true) {
      const start = this.at;
      let code = this.text.charCodeAt(this.at);
      while (code >= 0x20 && code != 0x22 && code != 0x5c) code = this.text.charCodeAt(++this.at);
      parts.push(this.text.substring(start, this.at));
      if (!this.take("\\")) break;
      parts.push(this.escape());
    }
    if (!this.take('"')) this.fail("unterminated string");
    return parts.join("");
  }

  private escape(): string {
    if (!this.take("u")) {
      const index = this.at < this.text.length ? '"\\/bfnrt'.indexOf(this.text.charAt(this.at++)) : -1;
      if (index < 0) this.fail("invalid escape");
      return '"\\/\b\f\n\r\t'.charAt(index);
    }
    let code = 0;
    for (let i = 0; i < 4; i++) {
      const index = this.at < this.text.length ? HEX.indexOf(this.text.charAt(this.at++)) : -1;
      if (index < 0) this.fail("invalid escape");
      code = code * 16 + (index < 16 ? index : index - 6);
    }
    return String.fromCharCode(code);
  }
}
