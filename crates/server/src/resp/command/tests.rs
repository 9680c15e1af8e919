//! What each command comes to.

use bytes::Bytes;
use futures::FutureExt;
use meridian_crdt::typed::{Kind, Operation};
use meridian_service::{Change, Condition, Expiry, KeyPart, Only, Request, Step};
use meridian_types::{ConsistencyLevel, Millis};

use super::*;
use crate::access::tests::{PEER, add_user, front};
use crate::clock;
use crate::front::Front;
use crate::resp::action::{ExpiryShape, Shape, TouchRule, Work};
use crate::resp::keys::{Bound, Changed, Copying, Found, KeyWork, Range, Span, Then, Whole};
use crate::resp::reply::{Protocol, Reply};
use crate::resp::session::Answers;

pub(super) struct Bench {
    session: Session,
    front: Front,
    clients: Clients,
    channels: Channels,
    slow: SlowLog,
    listener: Option<Listener>,
    transaction: Option<Transaction>,
}

impl Bench {
    pub(super) fn new(password: Option<&str>) -> Self {
        let (front, _) = front(password);
        let session = Session::new(1, false, &front.options).unwrap();
        Self {
            session,
            front,
            clients: Clients::default(),
            channels: Channels::default(),
            slow: SlowLog::default(),
            listener: None,
            transaction: None,
        }
    }

    fn tell(&mut self, line: &str) -> Understood {
        let words: Vec<_> =
            line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        if self.session.principal.is_none() {
            self.session.principal = self.front.authenticator().anonymous(PEER);
        }
        match understand(&mut self.desk(), Args::Words(&words))? {
            Action::Login(login) => {
                let checked = login.run(&self.front, PEER, &mut self.session).now_or_never();
                checked.expect("the login needs no password hash").map(Action::Reply)
            }
            action => Ok(action),
        }
    }

    fn desk(&mut self) -> Desk<'_> {
        Desk {
            session: &mut self.session,
            options: &self.front.options,
            clients: &self.clients,
            channels: &self.channels,
            slow: &self.slow,
            now: &clock::now,
            listener: &mut self.listener,
            transaction: &mut self.transaction,
        }
    }

    pub(super) fn work(&mut self, line: &str) -> Work {
        match self.tell(line) {
            Ok(Action::Run(work)) => work,
            other => panic!("{line}: {other:?}"),
        }
    }

    pub(super) fn reply(&mut self, line: &str) -> Reply {
        match self.tell(line) {
            Ok(Action::Reply(reply)) => reply,
            other => panic!("{line}: {other:?}"),
        }
    }

    pub(super) fn error(&mut self, line: &str) -> String {
        match self.tell(line) {
            Err(error) => error.to_string(),
            other => panic!("{line}: {other:?}"),
        }
    }
}

fn put(work: Work) -> (meridian_service::Put, Option<Shape>) {
    match work {
        Work::Ask(Request::Put(put), shape) => (put, Some(shape)),
        Work::Swap(put) => (put, None),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_write_replaces_what_its_context_has_seen() {
    let mut bench = Bench::new(None);
    let (set, shape) = put(bench.work("MERIDIAN.SET k v CTX Yg EX 10 NX"));
    assert_eq!((set.item.context.as_deref(), shape), (Some(&b"b"[..]), Some(Shape::Context)));
    assert!(set.with_context && matches!(set.item.expiry, Expiry::At(_)));
    assert_eq!(set.condition, Some(Condition::Absent));
    let (set, _) = put(bench.work("MERIDIAN.SET k v"));
    assert_eq!((set.item.context, set.with_context), (None, true));
    let (del, shape) = put(bench.work("MERIDIAN.DEL k CTX Yg=="));
    assert_eq!((del.item.value, shape), (None, Some(Shape::Context)));
    assert_eq!(del.item.context.as_deref(), Some(&b"b"[..]));
    let read = bench.work("MERIDIAN.GET k");
    assert!(matches!(read, Work::Ask(Request::Get(get), Shape::Siblings) if get.with_context));
    for line in ["MERIDIAN.SET k v CTX", "MERIDIAN.SET k v GET", "MERIDIAN.DEL k x"] {
        assert_eq!(bench.error(line), "ERR syntax error", "{line}");
    }
    assert!(bench.error("MERIDIAN.SET k v CTX !").contains("MER-1001"));
}

#[test]
fn keys_go_to_other_databases() {
    let mut bench = Bench::new(None);
    let mut copied = |line: &str| match bench.work(line) {
        Work::Key(KeyWork::Copy(copied)) => (copied.into.to_string(), copied.only_new, copied.what),
        other => panic!("{line}: {other:?}"),
    };
    assert_eq!(copied("COPY a b"), ("redis.db0".to_owned(), true, Copying::Copy));
    assert_eq!(copied("COPY a a REPLACE DB 3"), ("redis.db3".to_owned(), false, Copying::Copy));
    assert_eq!(copied("MOVE a 3"), ("redis.db3".to_owned(), true, Copying::Move));
    for line in ["COPY a a", "COPY a a DB 0", "MOVE a 0"] {
        assert!(bench.error(line).starts_with("ERR source and destination"), "{line}");
    }
    assert_eq!(bench.error("MOVE a 99"), "ERR DB index is out of range");
}

#[test]
fn the_table_is_in_order_and_says_what_it_holds() {
    assert!(COMMANDS.is_sorted_by_key(|command| command.name));
    for command in &COMMANDS {
        let found = table::find(command.name.to_uppercase().as_bytes()).unwrap();
        assert_eq!(found.name, command.name);
        let page = include_str!("../../../../../docs/redis.md");
        let name = command.name.to_uppercase();
        assert!(page.contains(&format!("`{name}")), "docs/redis.md does not name {name}");
    }
    assert!(table::find(b"nosuch").is_none() && table::find(&[b'x'; 100]).is_none());
    for name in absent::names() {
        assert!(table::find(name.as_bytes()).is_none(), "{name} is here");
    }
}

#[test]
fn set_takes_its_options() {
    let mut bench = Bench::new(None);
    let before = clock::now();
    let (plain, shape) = put(bench.work("SET k v"));
    assert_eq!((plain.item.expiry, plain.condition), (Expiry::TableDefault, None));
    assert_eq!((plain.table.as_str(), shape), ("redis.db0", Some(Shape::Done)));
    assert_eq!(plain.consistency, ConsistencyLevel::LocalQuorum);
    let (timed, _) = put(bench.work("set k v px 5000 nx"));
    let Expiry::At(at) = timed.item.expiry else { panic!("no expiry") };
    assert!(at >= before.plus(5_000) && at <= clock::now().plus(5_000));
    assert_eq!(timed.condition, Some(Condition::Absent));
    let (at, shape) = put(bench.work("SET k v XX PXAT 12345"));
    assert_eq!((at.item.expiry, shape), (Expiry::At(Millis(12_345)), Some(Shape::DoneIf)));
    let (at, _) = put(bench.work("SET k v EXAT 12"));
    assert_eq!(at.item.expiry, Expiry::At(Millis(12_000)));
    let (kept, shape) = put(bench.work("SET k v KEEPTTL GET"));
    assert_eq!((kept.item.expiry, shape), (Expiry::Keep, None));
    for bad in
        ["SET k v EX", "SET k v EX 1 PX 1", "SET k v NX XX", "SET k v KEEPTTL EX 1", "SET k v W"]
    {
        assert_eq!(bench.error(bad), "ERR syntax error", "{bad}");
    }
    for bad in ["SET k v EX 0", "SET k v PX -5", "SET k v EX 9223372036854775807"] {
        assert_eq!(bench.error(bad), "ERR invalid expire time in 'set' command", "{bad}");
    }
    assert_eq!(bench.error("SET k v EX x"), "ERR value is not an integer or out of range");
    assert_eq!(bench.error("SETEX k 0 v"), "ERR invalid expire time in 'setex' command");
}

#[test]
fn many_keys_are_one_request() {
    let mut bench = Bench::new(None);
    let Work::Ask(Request::MultiGet(get), Shape::Values) = bench.work("MGET a b a") else {
        panic!("no multi-get")
    };
    assert_eq!(get.keys, ["a", "b", "a"]);
    let Work::Ask(Request::Batch(batch), Shape::AllDone) = bench.work("MSET a 1 b 2") else {
        panic!("no batch")
    };
    assert_eq!(batch.items[1].value.as_deref(), Some(&b"2"[..]));
    let Work::Ask(Request::Batch(batch), _) = bench.work("MSET k first k last") else { panic!() };
    let values: Vec<_> = batch.items.into_iter().filter_map(|item| item.value).collect();
    assert_eq!(values, ["last"]);
    assert_eq!(bench.error("MSET a 1 b"), "ERR wrong number of arguments for 'mset' command");
    let Work::Delete { keys, .. } = bench.work("UNLINK a b") else { panic!("no delete") };
    assert_eq!(keys, ["a", "b"]);
}

#[test]
fn expiries_are_changed_and_told() {
    let mut bench = Bench::new(None);
    let Work::Ask(Request::Touch(touch), Shape::Existed) = bench.work("PEXPIREAT k 99999999999999")
    else {
        panic!("no touch")
    };
    assert_eq!(touch.expiry, Expiry::At(Millis(99_999_999_999_999)));
    assert!(matches!(bench.work("EXPIRE k -1"), Work::Delete { .. }));
    assert!(matches!(bench.work("EXPIREAT k 1"), Work::Delete { .. }));
    let rule = |line: &str| match Bench::new(None).work(line) {
        Work::TouchIf(_, rule) => rule,
        other => panic!("{line}: {other:?}"),
    };
    assert_eq!(rule("EXPIRE k 10 GT"), TouchRule::Later);
    assert_eq!(rule("EXPIRE k 10 gt XX"), TouchRule::Later);
    assert_eq!(rule("EXPIRE k 10 LT"), TouchRule::Sooner);
    assert_eq!(rule("EXPIRE k 10 XX LT"), TouchRule::SomeAndSooner);
    assert!(bench.error("EXPIRE k 10 XX NX").starts_with("ERR NX and XX, GT or LT options"));
    assert!(bench.error("EXPIRE k 10 LT GT").starts_with("ERR GT and LT options"));
    assert_eq!(bench.error("EXPIRE k 10 ZZ"), "ERR Unsupported option ZZ");
    let text = "ERR invalid expire time in 'expire' command";
    assert_eq!(bench.error("EXPIRE k 9223372036854775807"), text);
    let Work::Key(KeyWork::Read(read, found)) = bench.work("PEXPIRETIME k") else { panic!() };
    assert_eq!((read.part, found), (KeyPart::Kind, Found::Expiry(ExpiryShape::AtMillis)));
    assert!(matches!(bench.work("PERSIST k"), Work::Ask(Request::Touch(_), Shape::Changed)));
}

#[test]
fn a_scan_takes_a_numeric_cursor() {
    let mut bench = Bench::new(None);
    let Work::Scan(scan, filter) = bench.work("SCAN 258 MATCH user:* COUNT 7") else { panic!() };
    let scan = scan.request;
    assert_eq!(scan.cursor.as_deref(), Some(&(258_u64 << 11).to_be_bytes()[..]));
    assert_eq!((scan.limit, scan.prefix.as_ref()), (7, &b"user:"[..]));
    assert_eq!(filter.pattern.as_deref(), Some(&b"user:*"[..]));
    let Work::Scan(scan, filter) = bench.work("SCAN 0 TYPE list") else { panic!() };
    assert_eq!((scan.request.cursor, filter.kind.as_deref()), (None, Some("list")));
    let largest = u64::MAX.to_string();
    assert!(matches!(bench.work(&format!("SCAN {largest}")), Work::Scan(..)));
    assert_eq!(bench.error("SCAN x"), "ERR invalid cursor");
    assert_eq!(bench.error("SCAN 0 COUNT 0"), "ERR syntax error");
    assert_eq!(bench.error("SCAN 0 MATCH"), "ERR syntax error");
}

#[test]
fn a_connection_chooses() {
    let mut bench = Bench::new(None);
    assert_eq!(bench.reply("CONSISTENCY"), Reply::word("LOCAL_QUORUM"));
    assert_eq!(bench.reply("CONSISTENCY each-quorum"), Reply::OK);
    assert_eq!(bench.session.level, ConsistencyLevel::EachQuorum);
    assert!(bench.error("CONSISTENCY SOME").starts_with("ERR unknown consistency level `SOME`"));
    assert_eq!(bench.reply("SELECT 3"), Reply::OK);
    assert_eq!((bench.session.table.as_str(), bench.session.database), ("redis.db3", Some(3)));
    assert_eq!(bench.error("SELECT 16"), "ERR DB index is out of range");
    assert_eq!(bench.error("SELECT -1"), "ERR DB index is out of range");
    assert_eq!(bench.reply("SELECT geo.cities"), Reply::OK);
    assert_eq!((bench.session.table.as_str(), bench.session.database), ("geo.cities", None));
    assert!(bench.error("SELECT geo.C").starts_with("ERR invalid table name `C`"));
    assert_eq!(bench.reply("CLIENT SETNAME me"), Reply::OK);
    assert_eq!(bench.reply("CLIENT GETNAME"), Reply::Text("me".into()));
    assert_eq!(bench.reply("CLIENT REPLY OFF"), Reply::Silence);
    assert_eq!(bench.session.answers, Answers::Off);
    assert_eq!(bench.reply("CLIENT REPLY ON"), Reply::OK);
    assert!(matches!(bench.reply("HELLO 3"), Reply::Map(_)));
    assert_eq!(bench.session.protocol, Protocol::Resp3);
    assert_eq!(bench.error("HELLO 4"), "NOPROTO unsupported protocol version");
    assert_eq!(bench.reply("RESET"), Reply::Simple("RESET"));
    assert_eq!(bench.session.protocol, Protocol::Resp2);
    assert_eq!(bench.session.table.as_str(), "redis.db0");
    assert!(matches!(bench.tell("QUIT"), Ok(Action::Quit)));
}

#[test]
fn nothing_is_done_before_the_password() {
    let mut bench = Bench::new(Some("secret"));
    for line in ["GET k", "SET k v", "PING", "CONFIG GET *", "CLIENT LIST", "COMMAND", "INFO"] {
        assert_eq!(bench.error(line), "NOAUTH Authentication required.", "{line}");
    }
    let wrong = "WRONGPASS invalid username-password pair or user is disabled.";
    assert_eq!(bench.error("AUTH wrong"), wrong);
    assert!(bench.error("HELLO 3").starts_with("NOAUTH HELLO must be called"));
    assert_eq!(bench.error("HELLO 3 AUTH default wrong"), wrong);
    assert_eq!(bench.session.protocol, Protocol::Resp2, "a refused HELLO changes nothing");
    assert!(matches!(bench.reply("HELLO 3 AUTH default secret SETNAME me"), Reply::Map(_)));
    assert_eq!(bench.session.name, "me");
    bench.work("GET k");
    assert_eq!(bench.reply("RESET"), Reply::Simple("RESET"));
    assert_eq!(bench.error("GET k"), "NOAUTH Authentication required.");
    assert_eq!(bench.reply("AUTH default secret"), Reply::OK);
    let mut open = Bench::new(None);
    assert!(open.error("AUTH x").starts_with("ERR AUTH <password> called without any password"));
    assert_eq!(open.reply("AUTH default x"), Reply::OK);
    assert_eq!(open.error("AUTH other x"), wrong);
}

#[test]
fn every_command_declares_a_permission() {
    let mut bench = Bench::new(None);
    let token = add_user(&bench.front, &[]);
    for command in &COMMANDS {
        let name = command.name;
        assert_eq!(bench.reply(&format!("AUTH {token}")), Reply::OK);
        let needs_role = permission::declared(&bench.desk(), command, Args::Words(&[]))
            .unwrap_or_else(|| panic!("add {name} to command/permission.rs"))
            != meridian_auth::Permission::Login;
        assert!(needs_role || !command.has_keys() || name == "sunsubscribe", "{name}");
        let is_denied = bench.tell(name).is_err_and(|it| it.to_string().starts_with("NOPERM"));
        assert_eq!(is_denied, needs_role, "{name}");
        bench.transaction = None;
    }
}

#[test]
fn unknown_words_are_repeated_but_not_at_length() {
    let mut bench = Bench::new(None);
    let text = "ERR unknown command 'NOSUCH', with args beginning with: 'a' 'b' ";
    assert_eq!(bench.error("NOSUCH a b"), text);
    assert!(bench.error(&format!("NOSUCH {}", "x".repeat(5_000))).len() < 300);
    assert!(bench.error("XADD a b").starts_with("ERR XADD is not supported: stream"));
    assert!(bench.error("fcall a 0").starts_with("ERR FCALL is not supported: Redis Functions"));
    assert_eq!(bench.error("GET"), "ERR wrong number of arguments for 'get' command");
    assert_eq!(bench.error("CLIENT NOPE"), "ERR unknown subcommand 'NOPE'. Try CLIENT HELP.");
    assert_eq!(bench.error("FLUSHALL NOW"), "ERR syntax error");
    assert_eq!(bench.error("FLUSHDB NOW"), "ERR syntax error");
    assert!(bench.error("CONFIG SET a b").starts_with("ERR settings cannot be changed"));
}

/// Where a command has its keys, as `COMMAND INFO` says it.
fn places_of(reply: &Reply) -> String {
    fn read(reply: &Reply, out: &mut Vec<String>) {
        match reply {
            Reply::Integer(n) => out.push(n.to_string()),
            Reply::Map(pairs) => pairs.iter().for_each(|(_, value)| read(value, out)),
            Reply::Bulk(word) if word != "index" => out.push(String::from_utf8_lossy(word).into()),
            _ => {}
        }
    }
    let Reply::Array(rows) = reply else { panic!("{reply:?}") };
    let [Reply::Array(row)] = &rows[..] else { panic!("{rows:?}") };
    let Reply::Set(places) = &row[8] else { panic!("{row:?}") };
    let place = |place: &Reply| {
        let mut words = Vec::new();
        read(place, &mut words);
        words.join(" ")
    };
    places.iter().map(place).collect::<Vec<_>>().join(", ")
}

#[test]
fn tools_are_told_what_they_ask() {
    let mut bench = Bench::new(None);
    let Reply::Map(settings) = bench.reply("CONFIG GET save appendonly") else { panic!() };
    assert_eq!(settings.len(), 2);
    assert_eq!(bench.reply("COMMAND COUNT"), Reply::count(COMMANDS.len()));
    let Reply::Array(rows) = bench.reply("COMMAND INFO get nosuch") else { panic!() };
    assert!(matches!(rows[..], [Reply::Array(_), Reply::Null]));
    for (command, places) in [
        ("get", "1 range 0 1 0"),
        ("mset", "1 range -1 2 0"),
        ("copy", "1 range 1 1 0"),
        ("zinter", "1 keynum 0 1 1"),
        ("zinterstore", "1 range 0 1 0, 2 keynum 0 1 1"),
        ("ping", ""),
    ] {
        assert_eq!(
            places_of(&bench.reply(&format!("COMMAND INFO {command}"))),
            places,
            "{command}"
        );
    }
    let Reply::Map(docs) = bench.reply("COMMAND DOCS get") else { panic!() };
    assert_eq!(docs.len(), 1);
    assert_eq!(bench.reply("CLUSTER KEYSLOT {user}:1"), bench.reply("CLUSTER KEYSLOT user"));
    assert_eq!(bench.reply("CLUSTER KEYSLOT foo"), Reply::Integer(12_182));
    assert!(bench.error("CLUSTER SLOTS").starts_with("ERR This instance has cluster support"));
    let keys =
        |keys: &[&'static str]| Reply::Array(keys.iter().map(|key| Reply::word(key)).collect());
    assert_eq!(bench.reply("COMMAND GETKEYS ZUNION 2 a b WITHSCORES"), keys(&["a", "b"]));
    assert_eq!(bench.reply("COMMAND GETKEYS MSET a 1 b 2"), keys(&["a", "b"]));
    for line in ["COMMAND GETKEYS PING", "COMMAND GETKEYS SELECT 3"] {
        assert_eq!(bench.error(line), "ERR The command has no key arguments");
    }
    assert_eq!(bench.session.database, Some(0), "the command was not done");
    assert_eq!(bench.error("COMMAND GETKEYS GET"), "ERR Invalid command specified");
    assert!(bench.error("CLIENT LIST ID").starts_with("ERR wrong number of arguments"));
    assert_eq!(bench.reply("CLIENT LIST ID 5 7"), Reply::Verbatim(String::new()));
    assert!(
        bench
            .error("OBJECT FREQ k")
            .starts_with("ERR access times and frequencies are not tracked")
    );
}

fn change(work: Work) -> (Change, Changed) {
    match work {
        Work::Key(KeyWork::Change(change, answer)) => (change, answer),
        other => panic!("{other:?}"),
    }
}

#[test]
fn collections_are_changed_step_by_step() {
    let mut bench = Bench::new(None);
    let (sadd, answer) = change(bench.work("SADD k a b"));
    let insert = |member: &'static str| Step::new(Operation::Insert(member.into()));
    assert_eq!((sadd.steps, answer), (vec![insert("a"), insert("b")], Changed::Added));
    let (hset, _) = change(bench.work("HSET k f 1 g 2"));
    let set = Step::of_field("g".into(), Operation::Set("2".into()));
    assert_eq!((hset.steps.len(), &hset.steps[1]), (2, &set));
    assert!(bench.error("HSET k f 1 g").starts_with("ERR wrong number of arguments"));
    let (decr, answer) = change(bench.work("DECRBY k 5"));
    assert_eq!((decr.steps, answer), (vec![Step::new(Operation::Add(-5))], Changed::Number));
    assert_eq!(bench.error("DECRBY k -9223372036854775808"), "ERR decrement would overflow");
}

#[test]
fn scores_are_given_on_conditions() {
    let mut bench = Bench::new(None);
    let (zadd, answer) = change(bench.work("ZADD k GT CH 1.5 a -inf b"));
    let score = |member: &'static str, score| Step {
        field: None,
        operation: Operation::Score(member.into(), score),
        only: Only::Higher,
    };
    assert_eq!(zadd.steps, [score("a", 1.5), score("b", f64::NEG_INFINITY)]);
    assert_eq!(answer, Changed::Altered);
    let (zadd, answer) = change(bench.work("ZADD k XX INCR 2 a"));
    assert_eq!(zadd.steps[0].operation, Operation::Raise("a".into(), 2.0));
    assert_eq!((&zadd.steps[0].only, answer), (&Only::Present, Changed::Score));
    let (zadd, _) = change(bench.work("ZADD k LT XX 2 a"));
    assert_eq!(zadd.steps[0].only, Only::PresentAndLower);
    for line in ["ZADD k NX XX 1 a", "ZADD k NX GT 1 a", "ZADD k INCR 1 a 2 b"] {
        assert!(bench.error(line).starts_with("ERR "), "{line}");
    }
    assert_eq!(bench.error("ZADD k x a"), "ERR value is not a valid float");
    assert_eq!(bench.error("ZADD k 1 a 2"), "ERR syntax error");
}

#[test]
fn ranges_have_two_spellings() {
    let mut bench = Bench::new(None);
    let mut range = |line: &str| match bench.work(line) {
        Work::Key(KeyWork::Whole(Whole {
            kind: Kind::SortedSet,
            then: Then::Range(range, _),
            ..
        })) => range,
        other => panic!("{line}: {other:?}"),
    };
    let span = Span::Scores(Bound::Out(1.0), Bound::In(f64::INFINITY));
    let wanted = Range { span, reversed: true, limit: Some((0, 5)) };
    assert_eq!(range("ZRANGE k +inf (1 BYSCORE REV LIMIT 0 5"), wanted);
    assert_eq!(range("ZREVRANGEBYSCORE k +inf (1 LIMIT 0 5"), wanted);
    let lex = Span::Lex(Bound::In("b".into()), Bound::Open);
    assert_eq!(range("ZRANGEBYLEX k [b +"), Range::all(lex));
    assert_eq!(bench.error("ZRANGEBYLEX k b +"), "ERR min or max not valid string range item");
    assert_eq!(bench.error("ZRANGEBYSCORE k a 1"), "ERR min or max is not a float");
}
