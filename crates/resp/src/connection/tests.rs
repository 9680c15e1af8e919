//! Commands as a connection runs them, against a service that records their requests.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, LazyLock};

use futures::FutureExt;
use meridian_auth::{Directory, Token};
use meridian_front::{Password, clock};
use meridian_service::{GetOutcome, PutOutcome, UserObserver};
use meridian_types::Hlc;

use super::executor::Executor;
use super::fuzzing::{Recorder, offline_executor};
use crate::codec::args::split_words;
use crate::codec::reply::Protocol;
use crate::commands::db::Backend;
use crate::commands::db::caller::Caller;
use crate::commands::prelude::*;
use crate::commands::session::ReplyMode;
use crate::commands::spec::{Right, Spec, find_command};
use crate::commands::table::{COMMANDS, UNSUPPORTED};

const PEER: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

struct Bench {
    session: Session,
    executor: Executor,
    service: Arc<Recorder>,
}

/// Parses a command on a new connection.
pub(crate) fn plan_of(line: &str) -> Plan {
    static EXECUTOR: LazyLock<Executor> = LazyLock::new(|| offline_executor(Arc::default(), None));
    let (words, mut session) =
        (split_words(line), Session::new(1, false, &EXECUTOR.shared).unwrap());
    let args = Args::Words(&words);
    let Ok(Action::Run(plan)) = EXECUTOR.parse(&mut session, Spec::find(args).unwrap(), args)
    else {
        panic!("{line} has no plan")
    };
    plan
}

impl Bench {
    fn new(password: Option<&str>) -> Self {
        let service = Arc::<Recorder>::default();
        let executor =
            offline_executor(service.clone(), password.map(|it| Password::new(it.to_owned())));
        Self { session: Session::new(1, false, &executor.shared).unwrap(), executor, service }
    }

    /// Makes `ann`, with these roles, the only user, and returns her `AUTH` command.
    fn set_roles(&self, roles: &[&str]) -> String {
        let (mut directory, secret) = (Directory::default(), Token::new(1, [1; 32]));
        directory.create_user("ann").unwrap();
        roles.iter().for_each(|role| directory.grant("ann", role.parse().unwrap()).unwrap());
        directory.add_token("ann", &secret, "", (Millis(0), None)).unwrap();
        self.executor.front.authenticator().users_changed(&directory.encode());
        format!("AUTH {}", secret.reveal())
    }

    fn parse(&mut self, line: &str) -> Parsed {
        let (Self { session, executor, .. }, words) = (self, split_words(line));
        if session.principal.is_none() {
            session.principal = executor.front.authenticator().anonymous(PEER);
        }
        let spec = executor.admit(session, Args::Words(&words))?;
        match executor.parse(session, spec, Args::Words(&words))? {
            Action::Login(login) => {
                login.run(&executor.front, PEER, session).now_or_never().unwrap()?.into()
            }
            action => Ok(action),
        }
    }

    fn plan(&mut self, line: &str) -> Plan {
        let Ok(Action::Run(plan)) = self.parse(line) else { panic!("{line} has no plan") };
        plan
    }

    fn run(&self, plan: Plan) -> Reply {
        let Session { ref table, ref principal, level, protocol, .. } = self.session;
        let Executor { front, shared, .. } = &self.executor;
        let caller =
            Caller::new(front, principal.as_ref().unwrap(), front.context(None, None), None);
        let backend = Backend::Service(&caller);
        let db = Db { shared, backend, table, level, protocol, field: None, is_pinned: false };
        let replied = plan.evaluate(db).now_or_never().unwrap();
        caller.finish(level, replied)
    }

    fn reply(&mut self, line: &str) -> Reply {
        match self.parse(line) {
            Ok(Action::Reply(reply)) => reply,
            Ok(Action::Run(plan)) => self.run(plan),
            Ok(_) => panic!("{line} has no reply"),
            Err(error) => error.into(),
        }
    }

    fn error(&mut self, line: &str) -> String {
        match self.reply(line) {
            Reply::Error(text) => text,
            other => panic!("{line}: {other:?}"),
        }
    }

    /// Prepares the outcomes of the next requests.
    fn given(&mut self, outcomes: impl IntoIterator<Item = Outcome>) -> &mut Self {
        *self.service.results.lock() = outcomes.into_iter().map(Ok).collect();
        self
    }

    /// The last request that a command sends.
    fn request(&mut self, line: &str) -> Request {
        self.service.requests.lock().clear();
        self.reply(line);
        self.service.requests.lock().pop().expect(line)
    }

    fn put(&mut self, line: &str) -> Put {
        let Request::Put(put) = self.request(line) else { panic!("{line} is no put") };
        put
    }

    fn steps(&mut self, line: &str) -> Vec<Step> {
        let Request::Change(change) = self.request(line) else { panic!("{line} is no change") };
        change.steps
    }
}

/// The outcomes of the two reads that copy a string.
fn a_string() -> Vec<Outcome> {
    let elements =
        vec![KeyElement { field: None, element: Element::Value("v".into()), stamp: Hlc::ZERO }];
    vec![Outcome::Key(KeyOutcome { kind: Some(Kind::Value), elements, ..KeyOutcome::default() }); 2]
}

#[test]
fn an_error_after_a_write_has_an_unknown_effect() {
    let written = Outcome::Put(PutOutcome { applied: true, ..PutOutcome::default() });
    for line in ["RENAME a b", "RENAMENX a b", "MOVE a 1"] {
        let mut bench = Bench::new(None);
        let before = bench.given(a_string()).error(line);
        assert!(before.starts_with("LOADING MER-2005 not_applied"), "{before}");
        let after = bench.given(a_string().into_iter().chain([written.clone()])).error(line);
        assert!(after.starts_with("FAILED MER-2003 unknown"), "{after}");
    }
}

#[test]
fn rights_are_checked_when_a_plan_runs() {
    for lines in ["GET k", "SET k v", "RPUSH k v", "PUBLISH c m", "MULTI;SCRIPT FLUSH;EXEC"] {
        let mut bench = Bench::new(None);
        bench.reply(&bench.set_roles(&["admin:*"]));
        let last = lines.split(';').map(|line| bench.parse(line)).collect::<Vec<_>>().pop();
        let Some(Ok(Action::Run(plan))) = last else { panic!("{lines} has no plan") };
        bench.set_roles(&[]);
        assert!(matches!(bench.run(plan), Reply::Error(it) if it.starts_with("NOPERM")), "{lines}");
        assert!(bench.service.requests.lock().is_empty());
    }
}

#[test]
fn only_a_command_that_has_written_outlasts_its_login() {
    for applied in [false, true] {
        let mut bench = Bench::new(Some("old"));
        bench.reply("AUTH old");
        bench.given(vec![Outcome::Put(PutOutcome { applied, ..PutOutcome::default() }); 2]);
        let reply = bench.run(Plan::on_key("k".into(), Flags::WRITE, async |db, key| {
            db.delete(vec![key.clone()]).await?;
            db.shared.options.password.as_ref().unwrap().set("new".to_owned());
            db.delete(vec![key]).await.map(Reply::count)
        }));
        assert_eq!(matches!(&reply, Reply::Error(it) if it.starts_with("NOPERM")), !applied);
        assert_eq!(bench.service.requests.lock().len(), 1 + usize::from(applied));
    }
}

#[test]
fn subcommands_have_an_arity() {
    for (line, name) in [("CLIENT ID x", "client|id"), ("OBJECT encoding", "object|encoding")] {
        let error = format!("ERR wrong number of arguments for '{name}' command");
        assert_eq!(Bench::new(None).error(line), error);
    }
}

#[test]
fn a_write_replaces_what_its_context_has_seen() {
    let mut bench = Bench::new(None);
    let set = bench.put("MERIDIAN.SET k v CTX Yg EX 10 NX");
    assert_eq!(set.item.context.as_deref(), Some(&b"b"[..]));
    assert!(set.with_context && matches!(set.item.expiry, Expiry::At(_)));
    assert_eq!(set.condition, Some(Condition::Absent));
    let set = bench.put("MERIDIAN.SET k v");
    assert_eq!((set.item.context, set.with_context), (None, true));
    let del = bench.put("MERIDIAN.DEL k CTX Yg==");
    assert_eq!(del.item.value, None);
    assert_eq!(del.item.context.as_deref(), Some(&b"b"[..]));
    let read = bench.request("MERIDIAN.GET k");
    assert!(matches!(read, Request::Get(get) if get.with_context));
    for line in ["MERIDIAN.SET k v CTX", "MERIDIAN.SET k v GET", "MERIDIAN.DEL k x"] {
        assert_eq!(bench.error(line), "ERR syntax error", "{line}");
    }
    assert!(bench.error("MERIDIAN.SET k v CTX !").contains("MER-1001"));
}

#[test]
fn keys_go_to_other_databases() {
    let mut bench = Bench::new(None);
    for (line, table, only_new) in [
        ("COPY a b", "redis.db0", true),
        ("COPY a a REPLACE DB 3", "redis.db3", false),
        ("MOVE a 3", "redis.db3", true),
    ] {
        let put = bench.given(a_string()).put(line);
        assert_eq!((put.table.as_str(), put.condition.is_some()), (table, only_new), "{line}");
    }
    for line in ["COPY a a", "COPY a a DB 0", "MOVE a 0"] {
        assert!(bench.error(line).starts_with("ERR source and destination"), "{line}");
    }
    assert_eq!(bench.error("MOVE a 99"), "ERR DB index is out of range");
}

#[test]
fn the_table_is_in_order_and_says_what_it_holds() {
    assert!(COMMANDS.is_sorted_by_key(|command| command.name));
    for command in COMMANDS {
        let found = find_command(command.name.to_uppercase().as_bytes()).unwrap();
        assert_eq!(found.name, command.name);
        let page = include_str!("../../../../docs/redis.md");
        let name = command.name.to_uppercase();
        assert!(page.contains(&format!("`{name}")), "docs/redis.md does not name {name}");
    }
    assert!(find_command(b"nosuch").is_none() && find_command(&[b'x'; 100]).is_none());
    for name in UNSUPPORTED.iter().flat_map(|(names, _)| names.split(' ')) {
        assert!(find_command(name.as_bytes()).is_none(), "{name} is here");
    }
}

#[test]
fn set_takes_its_options() {
    let mut bench = Bench::new(None);
    let before = clock::now();
    let plain = bench.put("SET k v");
    assert_eq!((plain.item.expiry, plain.condition), (Expiry::TableDefault, None));
    assert_eq!(plain.table.as_str(), "redis.db0");
    assert_eq!(plain.consistency, ConsistencyLevel::LocalQuorum);
    let timed = bench.put("set k v px 5000 nx");
    let Expiry::At(at) = timed.item.expiry else { panic!("no expiry") };
    assert!(at >= before.plus(5_000) && at <= clock::now().plus(5_000));
    assert_eq!(timed.condition, Some(Condition::Absent));
    let at = bench.put("SET k v XX PXAT 12345");
    assert_eq!(at.item.expiry, Expiry::At(Millis(12_345)));
    let at = bench.put("SET k v EXAT 12");
    assert_eq!(at.item.expiry, Expiry::At(Millis(12_000)));
    let kept = bench.given([Outcome::Got(GetOutcome::default())]).put("SET k v KEEPTTL GET");
    assert_eq!(kept.item.expiry, Expiry::Keep);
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
    let Request::MultiGet(get) = bench.request("MGET a b a") else { panic!("no multi-get") };
    assert_eq!(get.keys, ["a", "b", "a"]);
    let Request::Batch(batch) = bench.request("MSET a 1 b 2") else { panic!("no batch") };
    assert_eq!(batch.items[1].value.as_deref(), Some(&b"2"[..]));
    let Request::Batch(batch) = bench.request("MSET k first k last") else { panic!() };
    let values: Vec<_> = batch.items.into_iter().filter_map(|item| item.value).collect();
    assert_eq!(values, ["last"]);
    assert_eq!(bench.error("MSET a 1 b"), "ERR wrong number of arguments for 'mset' command");
    assert_eq!(bench.plan("UNLINK a b").keys(), ["a", "b"]);
}

#[test]
fn expiries_are_changed_and_told() {
    let mut bench = Bench::new(None);
    let Request::Touch(touch) = bench.request("PEXPIREAT k 99999999999999") else {
        panic!("no touch")
    };
    assert_eq!(touch.expiry, Expiry::At(Millis(99_999_999_999_999)));
    assert!(matches!(bench.request("EXPIRE k -1"), Request::Delete(_)));
    assert!(matches!(bench.request("EXPIREAT k 1"), Request::Delete(_)));
    assert!(bench.error("EXPIRE k 10 XX NX").starts_with("ERR NX and XX, GT or LT options"));
    assert!(bench.error("EXPIRE k 10 LT GT").starts_with("ERR GT and LT options"));
    assert_eq!(bench.error("EXPIRE k 10 ZZ"), "ERR Unsupported option ZZ");
    let text = "ERR invalid expire time in 'expire' command";
    assert_eq!(bench.error("EXPIRE k 9223372036854775807"), text);
    let key = KeyOutcome { kind: Some(Kind::Set), expires: Some(Millis(7)), ..Default::default() };
    assert_eq!(bench.given([Outcome::Key(key)]).reply("PEXPIRETIME k"), Reply::Integer(7));
    assert!(matches!(bench.request("PERSIST k"), Request::Touch(_)));
}

#[test]
fn a_scan_takes_a_numeric_cursor() {
    let mut bench = Bench::new(None);
    let Request::Scan(scan) = bench.request("SCAN 258 MATCH user:* COUNT 7") else { panic!() };
    assert_eq!(scan.cursor.as_deref(), Some(&(258_u64 << 11).to_be_bytes()[..]));
    assert_eq!((scan.limit, scan.prefix.as_ref()), (7, &b"user:"[..]));
    let Request::Scan(scan) = bench.request("SCAN 0 TYPE list") else { panic!() };
    assert_eq!(scan.cursor, None);
    let largest = u64::MAX.to_string();
    assert!(matches!(bench.request(&format!("SCAN {largest}")), Request::Scan(..)));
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
    assert_eq!(bench.session.reply_mode, ReplyMode::Off);
    assert_eq!(bench.reply("CLIENT REPLY ON"), Reply::OK);
    assert!(matches!(bench.reply("HELLO 3"), Reply::Map(_)));
    assert_eq!(bench.session.protocol, Protocol::Resp3);
    assert_eq!(bench.error("HELLO 4"), "NOPROTO unsupported protocol version");
    assert_eq!(bench.reply("RESET"), Reply::Simple("RESET"));
    assert_eq!(bench.session.protocol, Protocol::Resp2);
    assert_eq!(bench.session.table.as_str(), "redis.db0");
    assert!(matches!(bench.parse("QUIT"), Ok(Action::Quit)));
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
    bench.request("GET k");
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
    let auth = bench.set_roles(&[]);
    for command in COMMANDS {
        let name = command.name;
        assert_eq!(bench.reply(&auth), Reply::OK);
        let right = Spec::find(Args::Words(&split_words(name))).unwrap().right();
        let needs_role = !matches!(right, Right::Nothing | Right::AnyUser);
        assert!(needs_role || !command.has_keys() || name == "sunsubscribe", "{name}");
        let is_denied = bench.parse(name).is_err_and(|it| it.to_string().starts_with("NOPERM"));
        assert_eq!(is_denied, needs_role, "{name}");
        bench.session.block = None;
    }
}

#[test]
fn unknown_words_are_repeated_but_not_at_length() {
    let mut bench = Bench::new(None);
    let text = "ERR unknown command 'NOSUCH', with args beginning with: 'a' 'b' ";
    assert_eq!(bench.error("NOSUCH a b"), text);
    assert!(bench.error(&format!("NOSUCH {}", "x".repeat(5_000))).len() < 300);
    assert!(bench.error("GEOADD a b").starts_with("ERR GEOADD is not supported: "));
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
    assert_eq!(bench.reply("COMMAND GETKEYS WATCH a"), keys(&["a"]));
    assert!(bench.session.watched.is_empty());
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

#[test]
fn collections_are_changed_step_by_step() {
    let mut bench = Bench::new(None);
    let sadd = bench.steps("SADD k a b");
    let insert = |member: &'static str| Step::new(Operation::Insert(member.into()));
    assert_eq!(sadd, vec![insert("a"), insert("b")]);
    let hset = bench.steps("HSET k f 1 g 2");
    let set = Step::of_field("g".into(), Operation::Set("2".into()));
    assert_eq!((hset.len(), &hset[1]), (2, &set));
    assert!(bench.error("HSET k f 1 g").starts_with("ERR wrong number of arguments"));
    let decr = bench.steps("DECRBY k 5");
    assert_eq!(decr, vec![Step::new(Operation::Add(-5))]);
    assert_eq!(bench.error("DECRBY k -9223372036854775808"), "ERR decrement would overflow");
}

#[test]
fn scores_are_given_on_conditions() {
    let mut bench = Bench::new(None);
    let zadd = bench.steps("ZADD k GT CH 1.5 a -inf b");
    let score = |member: &'static str, score| Step {
        field: None,
        operation: Operation::Score(member.into(), score),
        only: Only::Higher,
    };
    assert_eq!(zadd, [score("a", 1.5), score("b", f64::NEG_INFINITY)]);
    let zadd = bench.steps("ZADD k XX INCR 2 a");
    assert_eq!(zadd[0].operation, Operation::Raise("a".into(), 2.0));
    assert_eq!(&zadd[0].only, &Only::Present);
    let zadd = bench.steps("ZADD k LT XX 2 a");
    assert_eq!(zadd[0].only, Only::PresentAndLower);
    for line in ["ZADD k NX XX 1 a", "ZADD k NX GT 1 a", "ZADD k INCR 1 a 2 b"] {
        assert!(bench.error(line).starts_with("ERR "), "{line}");
    }
    assert_eq!(bench.error("ZADD k x a"), "ERR value is not a valid float");
    assert_eq!(bench.error("ZADD k 1 a 2"), "ERR syntax error");
}

#[test]
fn options_follow_the_keys() {
    let union = plan_of("ZUNIONSTORE to 2 a b AGGREGATE MAX WEIGHTS 2 -0.5");
    assert_eq!(union.keys(), ["a", "b", "to"]);
    assert_eq!(plan_of("ZMPOP 2 a b MAX COUNT 3").keys(), ["a", "b"]);
    let mut bench = Bench::new(None);
    for line in [
        "ZDIFF 1 a WEIGHTS 1",
        "ZUNION 2 a b WEIGHTS 1",
        "ZUNION 3 a b",
        "ZUNIONSTORE to 1 a WITHSCORES",
        "ZINTER 1 a AGGREGATE AVG",
        "ZMPOP 1 a MIDDLE",
        "ZMPOP 1 a MIN COUNT",
    ] {
        assert_eq!(bench.error(line), "ERR syntax error", "{line}");
    }
    assert_eq!(
        bench.error("ZINTER 0 a"),
        "ERR at least 1 input key is needed for 'zinter' command"
    );
}

fn queued(lines: &[&str]) -> Bench {
    let mut bench = Bench::new(None);
    assert_eq!(bench.reply("MULTI"), Reply::OK);
    for line in lines {
        assert_eq!(bench.reply(line), Reply::Simple("QUEUED"), "{line}");
    }
    bench
}

#[test]
fn an_invalid_argument_fails_only_its_command() {
    let mut bench = queued(&["PING", "INCRBY k x", "GET k"]);
    let replies = vec![Reply::Simple("PONG"), CommandError::NotANumber.into(), Reply::Null];
    assert_eq!(
        bench.given([Outcome::Got(GetOutcome::default())]).reply("EXEC"),
        Reply::Array(replies)
    );
    assert_eq!(queued(&[]).reply("EXEC"), Reply::Array(Vec::new()));
}

#[test]
fn a_command_that_cannot_be_queued_discards_the_transaction() {
    for line in ["SELECT 1", "NOSUCH", "GET", "FLUSHDB"] {
        let mut bench = queued(&["INCR a"]);
        assert!(bench.error(line).starts_with("ERR "), "{line}");
        let error = "EXECABORT Transaction discarded because of previous errors.";
        assert_eq!(bench.error("EXEC"), error);
        assert_eq!(bench.error("EXEC"), "ERR EXEC without MULTI");
    }
    let mut bench = queued(&["INCR a"]);
    assert_eq!(bench.error("MULTI"), "ERR MULTI calls can not be nested");
    assert_eq!(bench.reply("DISCARD"), Reply::OK);
    assert_eq!(bench.error("DISCARD"), "ERR DISCARD without MULTI");
}

#[test]
fn a_transaction_takes_no_more_than_one_request() {
    let value = "x".repeat(20 << 20);
    let mut bench = queued(&[&format!("SET a {value}")]);
    let error = bench.error(&format!("SET b {value}"));
    assert!(error.starts_with("ERR a transaction is limited to"), "{error}");
    assert!(bench.error("EXEC").starts_with("EXECABORT"));
}

#[test]
fn a_key_is_watched_from_its_first_watch_until_exec() {
    let mut bench = Bench::new(None);
    let first = bench.plan("WATCH a b a");
    assert_eq!(first.keys(), ["a", "b"]);
    assert_eq!(bench.plan("WATCH b c").keys(), ["c"]);
    bench.reply("MULTI");
    assert_eq!(bench.plan("EXEC").keys(), ["a", "b", "c"]);
    assert_eq!(bench.plan("WATCH a").keys(), ["a"]);
}
