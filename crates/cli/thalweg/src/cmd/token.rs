//! `thalweg token`: manages delegation tokens. The commands identify a token by its ID instead of its secret, because a
//! secret on the command line would be visible to every user of the machine.

use crate::invalid_value::InvalidValue;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Subcommand;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use cli_common::time::{format_millis, parse_duration_millis};
use client::{Admin, DelegationToken};
use serde_json::{Value, json};

#[derive(Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token and print the client config that uses it
    #[command(alias = "new", after_help = examples!(
        "thalweg token create",
        "thalweg token create --renewer bob --lifetime 7d > job.properties",
    ))]
    Create {
        /// Create the token for another user; requires the CreateTokens permission on that user
        #[arg(long, value_name = "USER")]
        owner: Option<String>,
        /// A user besides the owner who may renew and expire the token; may be repeated
        #[arg(long, value_name = "USER")]
        renewer: Vec<String>,
        /// Maximum lifetime, including renewals [default: the broker's]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration_arg)]
        lifetime: Option<i64>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// List the tokens that you own, that you created, or that you are authorized to renew or describe
    #[command(aliases = ["ls", "describe"], after_help = examples!("thalweg token list", "thalweg token list --owner alice"))]
    List {
        /// Only tokens owned by this user; may be repeated
        #[arg(long, value_name = "USER")]
        owner: Vec<String>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Extend a token's validity
    #[command(after_help = examples!("thalweg token renew 6rhYFzCBSuSLQh4KGWsYhQ --for 12h"))]
    Renew {
        /// The token ID
        id: String,
        /// Validity period from now [default: the broker's]
        #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration_arg)]
        period: Option<i64>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Expire a token immediately, closing connections authenticated with it
    #[command(aliases = ["delete", "revoke"], after_help = examples!("thalweg token expire 6rhYFzCBSuSLQh4KGWsYhQ"))]
    Expire {
        /// The token ID
        id: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

fn parse_duration_arg(text: &str) -> Result<i64, InvalidValue> {
    let millis = parse_duration_millis(text).filter(|millis| *millis > 0);
    millis.ok_or(InvalidValue::Duration { examples: "12h" })
}

impl TokenCommand {
    pub(crate) fn connection(&self) -> &ConnectionArgs {
        match self {
            TokenCommand::Create { connection, .. }
            | TokenCommand::List { connection, .. }
            | TokenCommand::Renew { connection, .. }
            | TokenCommand::Expire { connection, .. } => connection,
        }
    }
}

pub(crate) async fn run(command: TokenCommand) -> Result<(), Failure> {
    let format = command.connection().output;
    let admin = Admin::new(command.connection().connect().await?);

    match command {
        TokenCommand::Create {
            owner,
            renewer,
            lifetime,
            ..
        } => {
            let token = admin
                .create_token(owner.as_deref(), &renewer, lifetime)
                .await?;
            print_created_token(&token, format)
        }
        TokenCommand::List { owner, .. } => list_tokens(&admin, &owner, format).await,
        TokenCommand::Renew { id, period, .. } => renew_token(&admin, &id, period, format).await,
        TokenCommand::Expire { id, .. } => expire_token(&admin, &id, format).await,
    }
}

async fn renew_token(
    admin: &Admin,
    id: &str,
    period_ms: Option<i64>,
    format: OutputFormat,
) -> Result<(), Failure> {
    let token = find_token(admin, id).await?;
    let expiry_ms = admin.renew_token(&token.hmac, period_ms).await?;

    let until = format_millis(expiry_ms);
    match format {
        OutputFormat::Json => output::print_json_line(&json!({ "id": id, "expires": until })),
        OutputFormat::Text => output::print_line(format_args!("token {id} is valid until {until}")),
    }
}

async fn expire_token(admin: &Admin, id: &str, format: OutputFormat) -> Result<(), Failure> {
    let token = find_token(admin, id).await?;
    admin.end_token(&token.hmac).await?;

    match format {
        OutputFormat::Json => output::print_json_line(&json!({ "ended": id })),
        OutputFormat::Text => output::print_line(format_args!("token {id} is now expired")),
    }
}

/// Prints a new token as properties that can be appended to a client config.
fn print_created_token(token: &DelegationToken, format: OutputFormat) -> Result<(), Failure> {
    let secret = STANDARD.encode(&token.hmac);
    if format == OutputFormat::Json {
        let mut json = token_to_json(token);
        json["hmac"] = Value::String(secret);
        return output::print_json_line(&json);
    }

    let DelegationToken { id, owner, .. } = token;
    let expires = format_millis(token.expiry_timestamp_ms);
    let ends = format_millis(token.max_timestamp_ms);
    output::print_line(format_args!(
        "# token {id} for {owner}: expires at {expires}, renewable until \
         {ends}\nsasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule \
         required username=\"{id}\" password=\"{secret}\" tokenauth=\"true\";"
    ))
}

fn token_to_json(token: &DelegationToken) -> Value {
    json!({
        "id": token.id,
        "owner": token.owner,
        "requester": token.requester,
        "renewers": token.renewers,
        "issued": format_millis(token.issue_timestamp_ms),
        "expires": format_millis(token.expiry_timestamp_ms),
        "max_expiry": format_millis(token.max_timestamp_ms),
    })
}

async fn list_tokens(
    admin: &Admin,
    owners: &[String],
    format: OutputFormat,
) -> Result<(), Failure> {
    let owner_filter = if owners.is_empty() {
        None
    } else {
        Some(owners)
    };
    let tokens = admin.tokens(owner_filter).await?;

    if format == OutputFormat::Json {
        return tokens
            .iter()
            .try_for_each(|token| output::print_json_line(&token_to_json(token)));
    }

    if tokens.is_empty() {
        output::print_empty_notice(
            format,
            "no tokens found that you are authorized to describe",
        );
        return Ok(());
    }

    let rows: Vec<Vec<String>> = tokens.iter().map(token_row).collect();
    output::print_table(
        &[
            "ID",
            "OWNER",
            "REQUESTER",
            "RENEWERS",
            "EXPIRES",
            "MAX EXPIRY",
        ],
        &rows,
    )
}

fn token_row(token: &DelegationToken) -> Vec<String> {
    let renewers = if token.renewers.is_empty() {
        "-".to_owned()
    } else {
        token.renewers.join(",")
    };
    vec![
        token.id.clone(),
        token.owner.clone(),
        token.requester.clone(),
        renewers,
        format_millis(token.expiry_timestamp_ms),
        format_millis(token.max_timestamp_ms),
    ]
}

async fn find_token(admin: &Admin, id: &str) -> Result<DelegationToken, Failure> {
    let tokens = admin.tokens(None).await?;
    let token = tokens.into_iter().find(|token| token.id == id);
    token.ok_or_else(|| {
        Failure::msg(format!(
            "token {id} does not exist, or you are not authorized to describe it; see `thalweg token list`"
        ))
    })
}
