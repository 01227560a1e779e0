//! Handles one proxied request up to its response headers. Start reading at [`Exchange::run`].
//!
//! | phase | action | modules |
//! |---|---|---|
//! | admit | reject ambiguous requests, find the listener, normalise the path, refuse blocked addresses; respond to ACME challenges and logins, redirect to HTTPS | `admit` |
//! | match | load the table once, for revision, trial and rule; choose the backend; get the [decision](raftgate_table::decision) that the other phases execute | `examine`, `find_rule`, `draw`, `decide` |
//! | guard | authenticate and authorize the client; apply its quotas | `policies`, `bill` |
//! | script | run the policies' scripts; again after the next phase | `scripts` |
//! | respond | apply the filters, and get the response from a file, the cache or a backend | `buffer`, `prepare`; `serve_file`, `cached` or `forward`; `respond` |
//! | finish | show an error page, add the gateway's headers, compress | `finish` |
//!
//! The phases after the match form a [`Pass`], and the loop in [`Exchange::run`] starts every
//! further one: for the fallback of a service that has failed (`failover`), or with a new match after
//! a wait for an endpoint (`wait`).
//!
//! Unless a service buffers them, bodies are streamed independently of these phases. The exchange ends, and is
//! counted, logged and traced (`exchange_record`), when its [`ResponseBody`] is dropped.

#![expect(
    clippy::manual_async_fn,
    reason = "an async fn stores and copies its arguments once more"
)]

pub(super) mod admit;
mod bill;
mod buffer;
mod cached;
mod decide;
mod draw;
mod examine;
pub(super) mod exchange_record;
mod failover;
mod find_rule;
mod finish;
pub(crate) mod forward;
mod grpc_web;
mod paced;
mod pass;
pub(crate) mod policies;
pub(super) mod prepare;
pub(super) mod respond;
mod scripts;
mod serve_file;
mod wait;

use std::convert::Infallible;
use std::rc::Rc;

use http::{Request, Response, request};
use raftgate_base::time;
use raftgate_model::spec::Subject;
use raftgate_table::Matched;
use raftgate_table::decision::{Decision, Ending};
use raftgate_upstream::{ClientBody, RequestBody};

use self::admit::{
    Admitted, admit, before_routes, remove_false_preflight, respond_as_last_hop, set_client_headers,
};
use self::cached::forward_cached;
use self::exchange_record::ExchangeRecord;
use self::failover::{Fallback, Spare};
use self::finish::Asked;
use self::forward::Destination;
use self::forward::overload::send;
use self::grpc_web::WebCall;
use self::pass::{Again, Carried, Pass};
use self::policies::identity::CallerHeaders;
use self::policies::{login, resource_metadata};
use self::prepare::backend::{Backend, choose_backend};
use self::prepare::session::Session;
use self::prepare::variables::Variables;
use self::prepare::{Prepared, prepare};
use self::respond::body::ResponseBody;
use self::respond::{Reply, respond};
use self::serve_file::{follow_fallbacks, serve_file};
use super::connection::Downstream;
use super::listener::ListenerOptions;
use super::message::error::ProxyError;
use super::message::header_set::HeaderSet;
use super::message::headers;
use super::message::upgrade::Upgrade;

/// Handles one request. This never fails: an error becomes a response, or closes the connection
/// through the body.
pub(super) fn serve(
    connection: Rc<Downstream>,
    request: Request<ClientBody>,
) -> impl Future<Output = Result<Response<ResponseBody>, Infallible>> {
    async move {
        if connection.worker().connections.is_outdated.get() {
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
            pass: Pass::default(),
            carried: Carried::default(),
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
}

/// The state that the phases of one exchange share.
struct Exchange<'c> {
    connection: &'c Rc<Downstream>,
    record: Box<ExchangeRecord>,
    /// The options of the accepting listener, or of the first one until the host is known.
    options: &'c ListenerOptions,
    pass: Pass,
    carried: Carried,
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
    fn run(&mut self, mut request: Incoming) -> impl Future<Output = Result<Reply, Early>> {
        async move {
            let connection = self.connection;

            // Admit.
            let admitted = self.admit(&mut request)?;
            if admitted.options.min_revision {
                let waiters = &connection.worker().revision_waiters;
                let start = time::now();
                let waited = Box::pin(waiters.wait(&request.head.headers)).await;
                self.record.note_delay("wait for a revision", start);
                waited?;
            }
            request.describe_client(connection, &admitted);
            if before_routes::applies(&request.head, &admitted) {
                let passed = Box::pin(self.before_routes(&mut request, &admitted)).await;
                passed.inspect_err(|_| self.watch_unrouted(&request.head, &admitted))?;
            }

            // Match.
            let mut matched = match connection.worker().live.load() {
                table if table.needs_computed_headers() => {
                    self.examine(table, &mut request, &admitted).await?
                }
                table => self.find_rule(table, &request.head, &admitted)?,
            };
            if wait::is_possible(connection.worker(), &matched) {
                self.keep_original(&mut request)?;
            }
            let (mut choice, mut session) = self.choose_backend(&matched, &mut request);
            let mut passed = 0;

            loop {
                let again = {
                    let dispatch = Dispatch {
                        routed: Routed {
                            connection,
                            admitted: &admitted,
                            matched: &matched,
                        },
                        choice,
                        session: session.as_deref(),
                        passed,
                    };
                    let result = self.call_service(&dispatch, request).await;
                    match self.carried.again(&result) {
                        Some(again) => again,
                        None => return result,
                    }
                };
                match again {
                    Again::FailOver(fallback) => {
                        self.pass = self.pass.for_fallback();
                        Fallback {
                            request,
                            choice,
                            passed,
                        } = *fallback;
                    }
                    Again::Wait(original, service) => {
                        drop(session);
                        request = self
                            .wait_and_match(&admitted, &mut matched, original, service)
                            .await?;
                        (choice, session) = self.choose_backend(&matched, &mut request);
                        passed = 0;
                    }
                }
            }
        }
    }

    /// Runs one pass, which consists of the phases that depend on the service.
    fn call_service(
        &mut self,
        dispatch: &Dispatch<'_>,
        mut request: Incoming,
    ) -> impl Future<Output = Result<Reply, Early>> {
        async move {
            let routed = dispatch.routed;

            // Decide.
            let mut decision = routed.resolve(&request.head, dispatch.choice, dispatch.passed);
            let mut file_search = Ok(());
            if decision.files_with_fallback().is_some() {
                let search =
                    follow_fallbacks(routed, &request.head, dispatch.choice, &mut decision);
                file_search = Box::pin(search).await.map_err(Box::new);
            }
            // The spare is a copy of the request, if its service has a fallback.
            let mut spare = self.adapt(routed, &mut request, &decision);
            if self.carried.has_computed_headers {
                Subject::remove_all(&mut request.head.headers);
            }
            self.begin(routed, &mut request.head, &decision)?;
            let mut backend = Backend::of(routed.matched, &decision, dispatch.session);

            // Guard and script. Only clients that pass learn about a problem of the backend.
            if policies::are_needed(routed.matched, &decision, &request) {
                let start = time::now();
                Box::pin(self.guard(routed, &mut request, &decision, backend.as_mut())).await?;
                self.record.note_policy_time(start);
            }
            if self.pass.scripts.is_some() {
                let start = time::now();
                Box::pin(self.script_request(routed, &mut request, backend.as_ref())).await?;
                self.record.note_policy_time(start);
                if let Some((spare, caller)) = spare.as_mut().zip(self.pass.caller.as_ref()) {
                    spare.note_scripted(&caller.of_service_scripts);
                }
            }
            file_search.map_err(|error| *error)?;

            // Respond.
            let Some(backend) = backend.as_mut().filter(|_| decision.reached().is_some()) else {
                return Err(self.own_response(routed, &request.head, &decision, backend.as_ref()));
            };
            if !backend.is_plain() || backend.service.awaits_registry {
                Box::pin(self.complete_backend(routed, &request, backend)).await;
            }
            let buffering = backend.service.spec.buffering;
            self.pass.buffers_response = buffering.responses;
            if let Some(restart) = self.carried.restart() {
                backend.restart = Some(Rc::clone(restart));
            }
            let reply = if buffering.requests {
                self.buffer_and_fetch((routed, &decision), backend, request, spare.as_deref_mut())
                    .await?
            } else {
                let prepared = self.prepare(routed, request, backend, None)?;
                self.fetch(&routed, &decision, backend, prepared).await
            };

            // Fail over, or let the scripts see the response.
            if let Some(spare) = spare
                && let Some(fallback) = self.fail_over(dispatch, &decision, *spare, &reply)
            {
                // The loop discards this result.
                self.carried.rare().fallback = Some(fallback);
                return Ok(reply?);
            }
            let reply = reply.inspect_err(|_| self.carried.count_passed(&decision))?;
            self.record.note_served();
            let Some(scripts) = self.pass.scripts.take() else {
                return Ok(reply);
            };
            let start = time::now();
            let reply = Box::pin(scripts.on_response(routed, reply, &mut self.record)).await;
            self.record.trace_policy_time(start);
            Ok(reply?)
        }
    }
}

/// The way from a rule to one service.
#[derive(Clone, Copy)]
struct Dispatch<'a> {
    routed: Routed<'a>,
    /// The index of the chosen backend.
    choice: Option<usize>,
    session: Option<&'a Session<'a>>,
    /// The number of services to skip in that backend's chain of fallbacks.
    passed: usize,
}

/// The facts that are fixed once a request has matched a rule.
#[derive(Clone, Copy)]
pub(crate) struct Routed<'a> {
    connection: &'a Rc<Downstream>,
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

impl Incoming {
    /// Sets the headers that describe the client, and removes those that it must not set.
    #[inline]
    pub(super) fn describe_client(&mut self, connection: &Downstream, admitted: &Admitted<'_>) {
        remove_false_preflight(&mut self.head, &self.body);
        set_client_headers(connection, &mut self.head, admitted, self.present);
    }
}

impl<'c> Exchange<'c> {
    /// Validates the request and finds its listener.
    #[inline]
    pub(super) fn admit(&mut self, request: &mut Incoming) -> Result<Admitted<'c>, Early> {
        let head = &mut request.head;
        let random_id = || self.connection.worker().random_id();
        request.upgrade = Upgrade::of(head, request.present, random_id)?;
        let admitted = admit(self.connection, head, request.present)
            .inspect_err(|_| self.record.note_refused_target(head))?;
        self.options = admitted.options;
        self.record
            .note_target(admitted.authority.host(), head, admitted.path.0.as_deref());
        self.connection
            .worker()
            .live
            .peek(|table| self.record.check_address(table, None))?;
        if !headers::count_down(&head.method, &mut head.headers) {
            return Err(respond_as_last_hop(&head.method)?.into());
        }
        Ok(admitted)
    }

    /// Handles ACME challenges, redirects to HTTPS and logins, which no route sees.
    pub(super) async fn before_routes(
        &self,
        request: &mut Incoming,
        admitted: &Admitted<'_>,
    ) -> Result<(), Early> {
        let (connection, head) = (self.connection, &mut request.head);
        Early::with(before_routes::respond(connection, head, admitted)?)?;
        Early::with(resource_metadata::respond(
            &connection.worker().live.load(),
            head,
            admitted,
        ))?;
        if login::applies(connection, admitted.path.of(&head.uri)) {
            let reply = Box::pin(login::respond(
                connection,
                head,
                &mut request.body,
                admitted,
            ))
            .await?;
            return Err(reply.into());
        }
        Ok(())
    }

    /// Chooses one of the rule's backends, and returns its index and the client's session.
    #[inline(always)]
    fn choose_backend<'m>(
        &mut self,
        matched: &'m Matched,
        request: &mut Incoming,
    ) -> (Option<usize>, Option<Box<Session<'m>>>) {
        let (choice, mut session) = choose_backend(self.connection, &request.head.headers, matched);
        if let Some(session) = &mut session {
            session.restore(&mut request.head.headers);
        }
        if let Some(original) = self.carried.original() {
            original.prepare_restart(self.connection.worker(), matched, choice);
        }
        (choice, session)
    }

    /// Translates a gRPC-Web call. Returns a copy of the original request if the service has a fallback.
    #[inline]
    pub(super) fn adapt(
        &mut self,
        routed: Routed<'_>,
        request: &mut Incoming,
        decision: &Decision<'_>,
    ) -> Option<Box<Spare>> {
        let is_plain = decision.target.is_some_and(|target| {
            let spec = &target.service.spec;
            spec.failover.is_none() && !spec.translates_grpc_web
        });
        if is_plain && !routed.matched.rule.is_grpc() {
            return None;
        }
        let spare = Spare::keep(decision, request, &self.connection.worker().budgets);
        self.pass.web_call = WebCall::translate(routed.matched, decision, request);
        spare
    }

    /// Evaluates the backend's templates, and waits for its first endpoints.
    pub(super) async fn complete_backend<'a>(
        &mut self,
        routed: Routed<'a>,
        request: &Incoming,
        backend: &mut Backend<'a>,
    ) {
        if !backend.is_plain() {
            backend.evaluate(&routed.variables(
                &request.head,
                &self.record,
                self.pass.caller.as_deref(),
            ));
        }
        if backend.service.awaits_registry {
            Box::pin(backend.await_first_report(routed)).await;
        }
    }

    /// Turns the client's request into the backend's. `buffered` replaces its body.
    #[inline(always)]
    pub(super) fn prepare(
        &mut self,
        routed: Routed<'_>,
        request: Incoming,
        backend: &mut Backend<'_>,
        buffered: Option<RequestBody>,
    ) -> Result<Prepared, ProxyError> {
        let mut prepared = prepare(
            routed,
            (request, buffered),
            backend,
            self.pass.caller.take(),
            &self.record,
        )?;
        if let Some(sub_path) = &mut backend.sub_path {
            sub_path.send(prepared.request.headers_mut())?;
        }
        Ok(prepared)
    }

    /// Gets the response from a file, the cache or an endpoint.
    #[inline]
    pub(super) fn fetch(
        &mut self,
        routed: &Routed<'_>,
        decision: &Decision<'_>,
        backend: &Backend<'_>,
        prepared: Prepared,
    ) -> impl Future<Output = Result<Reply, ProxyError>> {
        async move {
            let record = &mut self.record;
            if let Ending::Files(files) = decision.ending {
                return Box::pin(serve_file(*routed, backend, files, prepared)).await;
            }
            if let Some(lookup) = self.pass.cache.take() {
                if let Some(watched) = &record.watched {
                    watched.has_cache.set(true);
                }
                return Box::pin(forward_cached(*routed, lookup, backend, prepared, record)).await;
            }
            let options = &prepared.options;
            let destination = routed.destination(backend);
            let forwarded = send(destination, prepared.request, options, record).await?;
            respond(
                routed.connection,
                backend,
                forwarded,
                prepared.takes_trailers,
                options.upgrade.as_ref(),
            )
        }
    }
}
