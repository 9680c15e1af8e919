//! `meridian cert`: creates a CA and certificates, and shows what a certificate contains.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use meridian_tls::{Authority, CertificateInfo, Issued, TlsError};
use serde_json::{Value, json};

use super::connect::duration;
use super::output::{Failure, Output, table};

const DEFAULT_DIR: &str = "certs";

#[derive(Debug, Args)]
pub(super) struct CertArgs {
    #[command(subcommand)]
    command: CertCommand,
}

#[derive(Debug, Subcommand)]
enum CertCommand {
    /// Create a certificate authority: ca.crt and ca.key. An existing one is never overwritten.
    Ca {
        /// Directory for the files.
        #[arg(long, default_value = DEFAULT_DIR)]
        dir: PathBuf,
        /// Validity period.
        #[arg(long, value_name = "TIME", default_value = "3650d", value_parser = duration)]
        valid_for: Duration,
    },
    /// Issue a node's certificate: node-NAME.crt and node-NAME.key.
    Node {
        /// The node's `node.name`.
        name: String,
        /// DNS name or IP address that clients connect to. Can be repeated. The loopback addresses
        /// are always included.
        #[arg(long, value_delimiter = ',')]
        host: Vec<String>,
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// Issue a client's certificate: client-NAME.crt and client-NAME.key.
    Client {
        /// A name for the client.
        name: String,
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// Show the subject, names and expiry of each certificate in a PEM file.
    Show {
        /// Certificate file or CA bundle.
        file: PathBuf,
    },
}

#[derive(Debug, Args)]
struct IssueArgs {
    /// Directory of the CA, where the new files are written.
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
    /// Validity period. It ends no later than the CA's.
    #[arg(long, value_name = "TIME", default_value = "365d", value_parser = duration)]
    valid_for: Duration,
    /// Replace an existing certificate and key of this name.
    #[arg(long)]
    force: bool,
}

pub(super) fn run(args: CertArgs, output: Output) -> Result<(), Failure> {
    let [certificate, key] =
        match args.command {
            CertCommand::Show { file } => return show(&file, output),
            CertCommand::Ca { dir, valid_for } => {
                Authority::create(&dir, valid_for).map_err(anyhow::Error::from)?;
                [Authority::CERTIFICATE_FILE, Authority::KEY_FILE].map(|name| dir.join(name))
            }
            CertCommand::Node { name, host, issue } => issue
                .run(&format!("node-{name}"), |ca| ca.issue_node(&name, &host, issue.valid_for))?,
            CertCommand::Client { name, issue } => issue
                .run(&format!("client-{name}"), |ca| ca.issue_client(&name, issue.valid_for))?,
        };
    let info = read(&certificate)?.into_iter().next().context("the new file is empty")?;
    let mut answer = info_json(&info);
    answer["certificate"] = certificate.display().to_string().into();
    answer["key"] = key.display().to_string().into();
    let (certificate, key, expiry) = (certificate.display(), key.display(), info.expiry());
    output.answer(&answer, format_args!("wrote {certificate} and {key}, valid until {expiry}"))
}

impl IssueArgs {
    /// Returns the paths of the certificate and of its key.
    fn run(
        &self,
        stem: &str,
        issue: impl FnOnce(&Authority) -> Result<Issued, TlsError>,
    ) -> Result<[PathBuf; 2]> {
        ensure!(
            self.dir.join(Authority::KEY_FILE).exists(),
            "there is no CA key in {}; create a CA with `meridian cert ca`, or pass its --dir",
            self.dir.display()
        );
        let issued = issue(&Authority::open(&self.dir)?)?;
        let paths = ["crt", "key"].map(|extension| self.dir.join(format!("{stem}.{extension}")));
        for path in &paths {
            let is_free = self.force || !path.exists();
            ensure!(is_free, "{} already exists; pass --force to replace it", path.display());
        }
        issued.write(&paths[0], &paths[1])?;
        Ok(paths)
    }
}

fn read(file: &Path) -> Result<Vec<CertificateInfo>> {
    Ok(CertificateInfo::read(file)?)
}

fn show(file: &Path, output: Output) -> Result<(), Failure> {
    let certificates = read(file)?;
    let mut rows = table(["subject", "issuer", "identifies", "hosts", "expires"]);
    for info in &certificates {
        let identifies = match (info.is_ca, info.nodes.as_slice()) {
            (true, _) => "a CA".to_owned(),
            (false, []) => "no node".to_owned(),
            (false, _) => format!("node {}", info.nodes),
        };
        let [subject, issuer, hosts] = [&info.subject, &info.issuer, &info.hosts.join(", ")]
            .map(|text| text.escape_debug().to_string());
        rows.add_row([subject, issuer, identifies, hosts, info.expiry()]);
    }
    output.answer(
        &json!({ "certificates": Vec::from_iter(certificates.iter().map(info_json)) }),
        rows,
    )
}

fn info_json(info: &CertificateInfo) -> Value {
    json!({
        "subject": info.subject,
        "issuer": info.issuer,
        "is_ca": info.is_ca,
        "nodes": info.nodes.as_slice(),
        "hosts": info.hosts,
        "expires": info.expiry(),
    })
}
