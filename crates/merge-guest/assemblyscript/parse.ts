import { reject } from "./error";
import { Json, Kind } from "./json";
import { TextBuilder, codeAt } from "./text";

const MAX_DEPTH = 64;
const HEX = "0123456789abcdefABCDEF";

const QUOTE = 0x22;
const PLUS = 0x2b;
const COMMA = 0x2c;
const MINUS = 0x2d;
const DOT = 0x2e;
const ZERO = 0x30;
const COLON = 0x3a;
const UPPER_E = 0x45;
const OPEN_ARRAY = 0x5b;
const BACKSLASH = 0x5c;
const CLOSE_ARRAY = 0x5d;
const LOWER_E = 0x65;
const LOWER_U = 0x75;
const OPEN_OBJECT = 0x7b;
const CLOSE_OBJECT = 0x7d;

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
    let code = this.peek();
    while (code <= 0x20 && (code == 0x20 || code == 0x0a || code == 0x0d || code == 0x09)) {
      code = this.text.charCodeAt(++this.at);
    }
  }

  value(depth: i32): Json {
    if (depth > MAX_DEPTH) this.fail("nested too deeply");
    if (this.token(QUOTE)) return Json.string(this.string());
    else if (this.take(OPEN_OBJECT)) return this.object(depth + 1);
    else if (this.take(OPEN_ARRAY)) return this.array(depth + 1);
    else if (this.peek() < COLON) return this.number();
    else if (this.word("true")) return Json.boolean(true);
    else if (this.word("false")) return Json.boolean(false);
    else if (!this.word("null")) this.fail("expected a value");
    return new Json();
  }

  // -1 at the end of the input.
  private peek(): i32 {
    return this.text.charCodeAt(this.at);
  }

  private take(code: i32): bool {
    const found = this.peek() == code;
    if (found) this.at++;
    return found;
  }

  private word(word: string): bool {
    const found = this.text.startsWith(word, this.at);
    if (found) this.at += word.length;
    return found;
  }

  private token(code: i32): bool {
    this.skipSpace();
    return this.take(code);
  }

  private expect(code: i32): void {
    if (!this.token(code)) this.fail("expected " + String.fromCharCode(code));
  }

  private object(depth: i32): Json {
    const object = Json.object();
    if (this.token(CLOSE_OBJECT)) return object;
    do {
      this.expect(QUOTE);
      const name = this.string();
      if (object.has(name)) this.fail(`the field "${name}" appears twice`);
      this.expect(COLON);
      object.set(name, this.value(depth));
    } while (this.token(COMMA));
    this.expect(CLOSE_OBJECT);
    return object;
  }

  private array(depth: i32): Json {
    const items = new Array<Json>();
    if (this.token(CLOSE_ARRAY)) return Json.array(items);
    do {
      items.push(this.value(depth));
    } while (this.token(COMMA));
    this.expect(CLOSE_ARRAY);
    return Json.array(items);
  }

  private number(): Json {
    const start = this.at;
    this.take(MINUS);
    if (!this.take(ZERO)) this.digits();
    if (this.take(DOT)) this.digits();
    if (this.take(LOWER_E) || this.take(UPPER_E)) {
      if (!this.take(PLUS)) this.take(MINUS);
      this.digits();
    }
    return new Json(Kind.Number, this.text.substring(start, this.at));
  }

  private digits(): void {
    const start = this.at;
    while (((this.text.charCodeAt(this.at) - ZERO) as u32) < 10) this.at++;
    if (this.at == start) this.fail("expected a value");
  }

  // Starts after the opening quote.
  private string(): string {
    const first = this.unescaped();
    return this.take(QUOTE) ? first : this.escapedString(first);
  }

  private unescaped(): string {
    const text = this.text;
    const start = this.at;
    let end = start;
    for (const length = text.length; end < length; end++) {
      const code = codeAt(text, end);
      if (code < 0x20 || code == QUOTE || code == BACKSLASH) break;
    }
    this.at = end;
    return text.substring(start, end);
  }

  private escapedString(first: string): string {
    const out = new TextBuilder();
    out.add(first);
    while (this.take(BACKSLASH)) {
      out.addCode(this.escape());
      out.add(this.unescaped());
    }
    if (!this.take(QUOTE)) this.fail("unterminated string");
    return out.toString();
  }

  private escape(): i32 {
    if (!this.take(LOWER_U)) {
      const index = this.at < this.text.length ? '"\\/bfnrt'.indexOf(this.text.charAt(this.at++)) : -1;
      if (index < 0) this.fail("invalid escape");
      return '"\\/\b\f\n\r\t'.charCodeAt(index);
    }
    let code = 0;
    for (let i = 0; i < 4; i++) {
      const index = this.at < this.text.length ? HEX.indexOf(this.text.charAt(this.at++)) : -1;
      if (index < 0) this.fail("invalid escape");
      code = code * 16 + (index < 16 ? index : index - 6);
    }
    return code;
  }
}
