//! Every name that a release offers to users still works (`tests/release/README.md`).

use std::collections::BTreeSet;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, ensure};
use meridian_service::ErrorCode;
use meridian_tests::release::{Release, Servers, rest};
use meridian_tests::sockets::{Resp, http, resp};
use meridian_tests::{Node, binary, eventually};
use prost::Message;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};
use serde_json::Value;

/// The entries of a recorded list, without its comments.
pub(crate) fn entries(release: Release, file: &str) -> Vec<String> {
    let text = std::fs::read_to_string(release.file(file)).unwrap();
    let lines: Vec<_> = text.lines().filter(|it| !it.starts_with('#')).map(Into::into).collect();
    assert!(!lines.is_empty(), "{file} is empty");
    lines
}

/// The distinct entries of all releases, for a list whose order does not matter.
fn all_entries(file: &str) -> BTreeSet<String> {
    Release::ALL.into_iter().flat_map(|release| entries(release, file)).collect()
}

fn meridian() -> Command {
    let mut command = Command::new(binary().unwrap());
    command.env_clear().stdin(Stdio::null());
    command
}

fn stdout(command: &mut Command) -> Result<String> {
    let Output { status, stdout, stderr } = command.output()?;
    ensure!(status.success(), "{command:?}: {}", String::from_utf8_lossy(&stderr));
    Ok(String::from_utf8(stdout)?)
}

#[test]
fn commands_flags_and_their_values_are_accepted() -> Result<()> {
    // The parser validates everything before `--help`, including hidden aliases, and runs nothing.
    let parse = |line: &str| stdout(meridian().args(line.split(' ')).arg("--help"));
    for wrong in ["dev missing", "dev --missing", "dev --ports missing", "completions missing"] {
        ensure!(parse(wrong).is_err(), "`--help` hides the mistake in `{wrong}`");
    }
    all_entries("commands.txt").iter().try_for_each(|line| parse(line).map(drop))
}

#[derive(Clone, Copy, Debug)]
enum Source {
    File,
    Environment,
    Flags,
}

/// The values that `config check` reports. The keys are left out because they may have new names.
fn effective(settings: &[(&str, &str)], source: Source) -> Result<Vec<Value>> {
    let file = tempfile::Builder::new().suffix(".toml").tempfile()?;
    let (mut command, mut toml) = (meridian(), String::new());
    command.args(["config", "check", "--json", "--config"]).arg(file.path());
    for (key, value) in settings {
        let unquoted = value.trim_matches('"');
        let variable = format!("MERIDIAN_{}", key.to_uppercase().replace('.', "__"));
        match source {
            Source::File => toml.push_str(&format!("{key} = {value}\n")),
            Source::Environment => _ = command.env(variable, unquoted),
            Source::Flags => _ = command.args(["--set", &format!("{key}={unquoted}")]),
        }
    }
    std::fs::write(&file, toml)?;
    let report: Value = serde_json::from_str(&stdout(&mut command)?)?;
    let rows = report["effective"].as_array().context("no effective values")?;
    Ok(rows.iter().map(|row| row["value"].as_str().unwrap().trim_matches('"').into()).collect())
}

#[test]
fn configuration_keys_take_effect_from_every_source() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let dir = folder.path().to_str().unwrap();
    std::fs::write(folder.path().join("secret"), "0123456789abcdef")?;
    stdout(meridian().args(["backup", "keygen"]).arg(folder.path().join("backup.key")))?;
    for words in ["cert ca --dir", "cert node local-4 --host localhost --dir"] {
        stdout(meridian().args(words.split(' ')).arg(dir))?;
    }
    for release in Release::ALL {
        let lines =
            Vec::from_iter(entries(release, "config.txt").iter().map(|it| it.replace("$DIR", dir)));
        lines.split(String::is_empty).try_for_each(check_configuration)?;
    }
    Ok(())
}

fn check_configuration(lines: &[String]) -> Result<()> {
    let keys: Vec<Vec<_>> = lines.iter().map(|line| line.split(' ').collect()).collect();
    let settings: Vec<_> = keys.iter().map(|words| (words[0], words[1])).collect();
    let all = effective(&settings, Source::File)?;
    for source in [Source::Environment, Source::Flags] {
        assert_eq!(effective(&settings, source)?, all, "{source:?}");
    }
    for (index, words) in keys.iter().enumerate() {
        let mut changed = settings.clone();
        for value in &words[2..] {
            changed[index].1 = value;
            ensure!(effective(&changed, Source::File)? != all, "{} ignores {value}", words[0]);
        }
        changed.remove(index);
        let ignored = effective(&changed, Source::File).is_ok_and(|without| without == all);
        ensure!(!ignored, "{} is ignored", words[0]);
    }
    Ok(())
}

#[test]
fn error_codes_keep_their_names_and_statuses() {
    let line =
        |ErrorCode { id, name, http, grpc, resp }| format!("{id} {name} {http} {grpc} {resp}");
    let later = [ErrorCode::CURSOR_EXPIRED, ErrorCode::PARTIAL_CONTEXT];
    let service = Vec::from_iter(ErrorCode::EVERY.into_iter().chain(later).map(line));
    // The listeners' codes are private. A test in `meridian-server` compares them with this page.
    let page =
        include_str!("../../../docs/reference/errors.md").replace(" | ", " ").replace('`', "");
    for code in all_entries("errors.txt") {
        let kept =
            if code.starts_with("MER-0") { page.contains(&code) } else { service.contains(&code) };
        assert!(kept, "{code} was changed or removed");
    }
}

fn list_types(
    scope: &str,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
    lines: &mut BTreeSet<String>,
) {
    for definition in enums {
        for value in &definition.value {
            let (name, number) = (value.name(), value.number());
            lines.insert(format!("enum {scope}{}.{name} {number}", definition.name()));
        }
    }
    for message in messages {
        let scope = format!("{scope}{}.", message.name());
        for field in &message.field {
            let kind = field.type_name.clone().unwrap_or_else(|| format!("{:?}", field.r#type()));
            let (name, number, label) = (field.name(), field.number(), field.label());
            lines.insert(format!("field {scope}{name} {number} {label:?} {kind}"));
        }
        list_types(&scope, &message.nested_type, &message.enum_type, lines);
    }
}

#[test]
fn rpcs_and_messages_keep_their_names_numbers_and_types() -> Result<()> {
    let mut current = BTreeSet::new();
    for file in FileDescriptorSet::decode(meridian_wire::FILE_DESCRIPTOR_SET)?.file {
        list_types("", &file.message_type, &file.enum_type, &mut current);
        for service in &file.service {
            for rpc in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), rpc.name());
                current.insert(format!("rpc {path} {} {}", rpc.input_type(), rpc.output_type()));
            }
        }
    }
    let mut missing = all_entries("grpc.txt");
    missing.extend(entries(Release::LATEST, "internode.txt"));
    missing.retain(|line| !current.contains(line));
    ensure!(missing.is_empty(), "changed or removed: {missing:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_serves_the_routes_rpcs_redis_commands_and_metrics() -> Result<()> {
    let mut servers = Servers::configure("", None)?;
    servers.start(&binary()?).await?;
    let node = &servers.nodes[0];
    for release in Release::ALL {
        check_node(release, node).await.with_context(|| format!("{release:?}"))?;
        // Each release's lists expect an empty cluster.
        assert_eq!(resp(&node.resp, &["FLUSHALL"])?, "+OK");
        for table in rest(node, "GET /v1/tables", "")?["tables"].as_array().unwrap() {
            if let Some(name) = table["name"].as_str().filter(|it| it.starts_with("app.")) {
                rest(node, &format!("DELETE /v1/tables/{name}"), "")?;
            }
        }
        rest(node, "POST /v1/keyspaces/drop", r#"{"name":"app"}"#)?;
    }
    Ok(())
}

async fn check_node(release: Release, node: &Node) -> Result<()> {
    check_redis_commands(release, node)?;
    check_routes(release, node)?;
    check_rpcs(release, node).await?;
    let exported = async || missing_metrics(release, node).is_ok_and(|missing| missing.is_empty());
    let waited = eventually("all metrics are exported", exported).await;
    waited.with_context(|| format!("missing: {:#?}", missing_metrics(release, node)))
}

fn check_routes(release: Release, node: &Node) -> Result<()> {
    for line in entries(release, "routes.txt") {
        let words: Vec<_> = line.splitn(4, ' ').collect();
        let body = words.get(3).copied().unwrap_or_default();
        let (status, _, reply) = http(&node.rest, &words[1..3].join(" "), body)?;
        let problem: Value = serde_json::from_str(&reply).unwrap_or_default();
        let code = problem["code"].as_str().map(|code| format!("/{code}")).unwrap_or_default();
        ensure!(format!("{status}{code}") == words[0], "{line}: got {status} {reply}");
    }
    Ok(())
}

fn check_redis_commands(release: Release, node: &Node) -> Result<()> {
    for line in entries(release, "redis.txt") {
        let (commands, expected) = line.split_once(" => ").context("an entry has no reply")?;
        let (mut connection, mut reply) = (Resp::connect(&node.resp)?, String::new());
        for command in commands.split("; ") {
            reply = connection.tell(&command.split(' ').collect::<Vec<_>>())?;
        }
        let matches = match expected {
            "any" => !reply.is_empty() && !reply.starts_with('-'),
            // The release refused it, and it has been implemented since.
            "refused" if commands == "FLUSHALL" => reply == "+OK",
            "refused" => reply.starts_with('-') && !reply.contains("unknown command"),
            prefix if prefix.starts_with('-') => reply.split(' ').next() == Some(prefix),
            exact => reply == exact,
        };
        ensure!(matches, "{line}: got {reply}");
    }
    Ok(())
}

/// Sends an empty request to each RPC, which must answer it or reject its arguments.
async fn check_rpcs(release: Release, node: &Node) -> Result<()> {
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", node.grpc))?;
    let mut client = tonic::client::Grpc::new(endpoint.connect().await?);
    let lines = entries(release, "grpc.txt");
    let paths = lines.iter().filter_map(|line| line.strip_prefix("rpc ")?.split(' ').next());
    for path in paths.chain(["/grpc.health.v1.Health/Check"]) {
        client.ready().await?;
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        if let Err(status) = client.unary(tonic::Request::new(()), path.parse()?, codec).await {
            // Only errors from the service carry details; an unknown method has none.
            ensure!(
                !status.details().is_empty() || status.code() == tonic::Code::InvalidArgument,
                "{path}: {status}"
            );
        }
    }
    Ok(())
}

fn missing_metrics(release: Release, node: &Node) -> Result<Vec<String>> {
    let (_, _, page) = http(&node.rest, "GET /metrics", "")?;
    let mut missing = entries(release, "metrics.txt");
    missing.retain(|entry| {
        let words: Vec<_> = entry.split(' ').collect();
        !page.lines().any(|line| {
            let parts: Vec<_> = line.split(['{', ',', '}', ' ']).collect();
            let has = |label: &&str| parts[1..].iter().any(|part| part.starts_with(label));
            parts[0] == words[0] && words[1..].iter().all(has)
        })
    });
    Ok(missing)
}
