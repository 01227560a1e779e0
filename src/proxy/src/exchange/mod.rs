//! Handles one proxied request up to its response headers. Start reading at [`Exchange::run`].
//!
//! | phase | action | modules |
//! |---|---|---|
//! | admit | reject ambiguous requests, find the listener, normalise the path; respond to ACME challenges and logins, redirect to HTTPS | `admit` |
//! | match | load the table once, for revision, trial and rule; choose the backend; get the [decision](crate::table::decision) that the other phases execute | `find_rule`, `draw`, `decide` |
//! | guard | authenticate and authorize the client; apply its quotas | `policies`, `bill` |
//! | script | run the policies' scripts; again after the next phase | `scripts` |
//! | respond | apply the filters, and get the response from a file, the cache or a backend | `prepare`; `serve_file`, `cached` or `forward`; `respond` |
//! | finish | show an error page, add the gateway's headers, compress | `finish` |
//!
//! If a service fails and has a fallback, the phases from the decision on run again (`failover`).
//!
//! Bodies are streamed in both directions independently of these phases. The exchange ends, and is
//! counted, logged and traced (`exchange_record`), when its [`ResponseBody`] is dropped.

pub(super) mod admit;
mod bill;
mod cached;
mod decide;
mod draw;
pub(super) mod exchange_record;
mod failover;
mod find_rule;
mod finish;
pub(crate) mod forward;
mod grpc_web;
mod phases;
pub(crate) mod policies;
pub(super) mod prepare;
pub(super) mod respond;
mod scripts;
mod serve_file;

use std::convert::Infallible;
use std::rc::Rc;

use http::{Request, Response, request};

use self::admit::{Admitted, before_routes};
use self::cached::lookup::Lookup;
use self::exchange_record::ExchangeRecord;

use self::cached::forward_cached;
use self::failover::Spare;
use self::finish::Asked;
use self::forward::Destination;
use self::forward::overload::send;
use self::grpc_web::WebCall;
use self::policies::ResponseHeaders;
use self::policies::identity::CallerHeaders;
use self::prepare::backend::{Backend, choose_backend};
use self::prepare::prepare;
use self::prepare::variables::Variables;
use self::respond::body::ResponseBody;
use self::respond::{Reply, respond};
use self::scripts::Scripts;
use self::serve_file::{follow_fallbacks, serve_file};
use super::connection::ClientConnection;
use super::listener::ListenerOptions;
use super::message::error::ProxyError;
use super::message::header_set::HeaderSet;
use super::message::upgrade::Upgrade;
use crate::model::Name;
use crate::table::Matched;
use crate::table::decision::Ending;
use crate::upstream::ClientBody;

/// Handles one request. This never fails: an error becomes a response, or closes the connection
/// through the body.
pub(super) async fn serve(
    connection: Rc<ClientConnection>,
    request: Request<ClientBody>,
) -> Result<Response<ResponseBody>, Infallible> {
    if connection.worker().is_outdated.get() {
        // The client sees the end of an idle connection, and connects to the new process.
        connection.close();
        std::future::pending::<()>().await;
    }
    let present = HeaderSet::of(request.headers());
    let asked = Asked::of(&connection, &request, present);
    let mut exchange = Exchange {
        connection: &connection,
        record: ExchangeRecord::begin(&connection, &request, present),
        options: &connection.listener().options,
        response_headers: ResponseHeaders::default(),
        caller: None,
        scripts: None,
        cache: None,
        web_call: None,
        counted: Vec::new(),
    };
    let (head, body) = request.into_parts();
    let request = Incoming {
        head,
        body,
        present,
        upgrade: None,
    };
    let reply = match exchange.run(request).await {
        Ok(reply) => reply,
        Err(Early::Responds(reply)) => *reply,
        Err(Early::Fails(error)) => exchange.error_reply(error, &asked),
    };
    connection.interim_responses_sent().await;
    Ok(exchange.finish(reply, &asked))
}

/// The state that the phases of one exchange share.
struct Exchange<'c> {
    connection: &'c Rc<ClientConnection>,
    record: Box<ExchangeRecord>,
    /// The options of the accepting listener, or of the first one until the host is known.
    options: &'c ListenerOptions,
    /// The headers that the rule and its policies add to every response.
    response_headers: ResponseHeaders,
    /// The caller's identity, if policies apply.
    caller: Option<Box<CallerHeaders>>,
    scripts: Option<Box<Scripts>>,
    /// The request's view of the cache, if its rule has one.
    cache: Option<Box<Lookup>>,
    web_call: Option<WebCall>,
    /// The policies that the request has passed on its way to a service that has failed.
    counted: Vec<Name>,
}

/// The client's request, until it is prepared for its backend.
struct Incoming {
    head: request::Parts,
    body: ClientBody,
    /// The well-known headers that `head` has.
    present: HeaderSet,
    upgrade: Option<Upgrade>,
}

/// The reason why an exchange skips its remaining phases.
enum Early {
    /// The gateway or a policy has a response of its own.
    Responds(Box<Reply>),
    Fails(ProxyError),
}

impl Early {
    /// Ends the exchange if there is a reply.
    #[inline]
    fn with(reply: Option<Reply>) -> Result<(), Early> {
        reply.map_or(Ok(()), |reply| Err(reply.into()))
    }
}

impl From<Reply> for Early {
    fn from(reply: Reply) -> Early {
        Early::Responds(Box::new(reply))
    }
}

impl From<ProxyError> for Early {
    fn from(error: ProxyError) -> Early {
        Early::Fails(error)
    }
}

impl Exchange<'_> {
    /// Runs the phases in the module's table, except the last. The futures of optional phases are
    /// boxed, so that other requests do not pay for their size.
    #[expect(
        clippy::manual_async_fn,
        reason = "an async fn would copy the request once more"
    )]
    fn run(&mut self, mut request: Incoming) -> impl Future<Output = Result<Reply, Early>> {
        async move {
            let connection = self.connection;

            // Admit.
            let admitted = self.admit(&mut request)?;
            if admitted.options.min_revision {
                let waiters = &connection.worker().revision_waiters;
                Box::pin(waiters.wait(&request.head.headers)).await?;
            }
            request.describe_client(connection, &admitted);
            if before_routes::applies(&request.head, &admitted) {
                let passed = Box::pin(self.before_routes(&mut request, &admitted)).await;
                passed.inspect_err(|_| self.watch_unrouted(&request.head, &admitted))?;
            }

            // Match.
            let matched = self.find_rule(&request.head, &admitted)?;
            let routed = Routed {
                connection,
                admitted: &admitted,
                matched: &matched,
            };
            let (choice, mut session) = choose_backend(connection, &request.head.headers, &matched);
            if let Some(session) = &mut session {
                session.restore(&mut request.head.headers);
            }
            let mut passed = 0;
            loop {
                let mut decision = routed.resolve(&request.head, choice, passed);
                let mut disk_error = None;
                if decision.files_with_fallback().is_some() {
                    disk_error = Box::pin(follow_fallbacks(
                        routed,
                        &request.head,
                        choice,
                        &mut decision,
                    ))
                    .await
                    .err()
                    .map(Box::new);
                }
                let mut spare = None;
                if matched.rule.is_grpc()
                    || decision
                        .target
                        .is_none_or(|target| target.options.is_some())
                {
                    spare = Spare::keep(&decision, &mut request);
                    self.web_call = WebCall::translate(&matched, &decision, &mut request);
                }
                self.begin(routed, &mut request.head, &decision)?;
                let mut backend = Backend::of(&matched, &decision, session.as_deref());

                // Guard and script. Only clients that pass learn about a problem of the backend.
                if policies::apply(&matched, &decision, &request) {
                    Box::pin(self.guard(routed, &mut request, &decision, backend.as_mut())).await?;
                }
                if self.scripts.is_some() {
                    Box::pin(self.script_request(routed, &mut request, backend.as_ref())).await?;
                }
                if let Some(error) = disk_error {
                    return Err((*error).into());
                }
                let Some(backend) = backend.as_mut().filter(|_| decision.reached().is_some())
                else {
                    return Err(self.own_response(
                        routed,
                        &request.head,
                        &decision,
                        backend.as_ref(),
                    ));
                };

                // Respond from a file, the cache or an endpoint.
                if !backend.is_plain() || backend.service.awaits_registry {
                    Box::pin(self.complete_backend(routed, &request, backend)).await;
                }
                let mut prepared =
                    prepare(routed, request, backend, self.caller.take(), &self.record)?;
                if let Some(sub_path) = &mut backend.sub_path {
                    sub_path.send(prepared.request.headers_mut())?;
                }
                let record = &mut self.record;
                let reply = if let Ending::Files(files) = decision.ending {
                    Box::pin(serve_file(routed, backend, files, prepared)).await
                } else if let Some(lookup) = self.cache.take() {
                    Box::pin(forward_cached(routed, lookup, backend, prepared, record)).await
                } else {
                    let options = &prepared.options;
                    let forwarded = send(
                        routed.destination(backend),
                        prepared.request,
                        options,
                        record,
                    )
                    .await;
                    forwarded.and_then(|forwarded| {
                        respond(
                            connection,
                            backend,
                            forwarded,
                            prepared.takes_trailers,
                            options.upgrade.as_ref(),
                        )
                    })
                };
                if let Some(next) =
                    spare.and_then(|spare| self.fail_over(routed, &decision, *spare, &reply))
                {
                    (request, passed) = next;
                    continue;
                }
                let reply = reply?;
                if let Some(bill) = &mut self.record.bill {
                    bill.is_served = true;
                }
                return match self.scripts.take() {
                    None => Ok(reply),
                    Some(scripts) => {
                        Ok(Box::pin(scripts.on_response(routed, reply, &mut self.record)).await?)
                    }
                };
            }
        }
    }
}

/// The facts that are fixed once a request has matched a rule.
#[derive(Clone, Copy)]
pub(crate) struct Routed<'a> {
    connection: &'a Rc<ClientConnection>,
    admitted: &'a Admitted<'a>,
    matched: &'a Matched,
}

impl<'a> Routed<'a> {
    fn destination(self, backend: &'a Backend<'a>) -> Destination<'a> {
        Destination {
            connection: self.connection,
            rule: &self.matched.rule.rule,
            backend,
        }
    }

    fn variables(
        self,
        head: &'a request::Parts,
        record: &'a ExchangeRecord,
        caller: Option<&'a CallerHeaders>,
    ) -> Variables<'a> {
        Variables {
            connection: self.connection,
            head,
            admitted: self.admitted,
            matched: self.matched,
            record,
            caller,
        }
    }
}
