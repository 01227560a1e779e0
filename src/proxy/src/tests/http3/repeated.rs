//! Reruns tests from other modules with HTTP/3 between the client and the gateway.
//!
//! The others expect the scheme `http`, or the framing and the connection headers of their own protocol.

macro_rules! over_http3 {
    ($( $module:ident { $($test:ident)+ } )+) => {
        $( mod $module { $(
            #[test]
            #[ignore = "long: .ci/run runs it"]
            fn $test() {
                super::super::use_relay();
                crate::tests::$module::$test();
            }
        )+ } )+
    };
}

over_http3! {
    capacity {
        a_request_leaves_the_queue_after_max_wait_or_its_rules_timeout
    }
    bodies {
        a_response_chunk_is_forwarded_before_the_next_is_sent
        a_request_chunk_passes_before_the_next_is_sent
        a_broken_request_body_aborts_the_upstream_request
        a_client_that_leaves_closes_the_upstream_connection
        an_upload_continues_after_the_response_began
        a_truncated_response_is_not_completed
        lengths_and_responses_without_bodies_pass_unchanged
        announced_trailers_are_forwarded
        a_connection_is_kept_after_trailers
        a_client_gets_100_continue_even_if_the_backend_ignores_expect
        the_backend_decides_whether_the_client_gets_100_continue
    }
    guards {
        an_ambiguous_path_gets_400_and_other_paths_stay_as_written
        an_authorization_service_gets_the_request_that_was_routed
        identity_headers_are_removed_on_every_way_to_the_service
        an_authorization_service_sees_the_headers_that_it_replaces
        a_preflight_finds_the_rule_of_the_request_that_it_announces
        a_listener_with_named_routes_sees_no_other_route
        merged_slashes_are_matched_and_forwarded_alike
    }
    policies {
        the_backend_learns_the_consumer_and_a_client_cannot_forge_it
        without_authentication_no_headers_are_removed
        refusals_name_the_authentication_scheme_and_nothing_more
        a_missing_policy_fails_closed
        a_policy_can_respond_without_a_backend
        security_headers_do_not_override_those_of_the_backend
        address_rules_apply_to_the_client_behind_a_trusted_proxy
        the_connection_to_an_authorization_service_is_reused
        the_refusal_of_an_authorization_service_is_returned_to_the_client
        a_failing_authorization_service_fails_closed
        a_toggled_policy_applies_to_whole_requests
        an_authorization_service_sees_the_same_target_as_the_backend
        the_policy_closest_to_the_rule_shapes_the_response
        exempt_addresses_get_past_a_maintenance_page
        an_authorization_service_has_health_and_a_breaker
    }
    http2 {
        a_204_response_has_no_content_length
        many_streams_of_one_connection_are_served
        requests_are_refused_over_http2_too
        a_client_gets_100_continue_when_the_backend_sends_it
        a_client_gets_100_continue_if_the_backend_is_silent_but_not_if_it_responds
        the_gateways_own_response_to_head_has_no_body
        a_service_may_speak_http2
        a_connection_that_ended_is_replaced
        streams_past_the_limit_of_the_backend_get_another_connection
    }
    http2_uploads {
        an_http2_backends_100_continue_reaches_an_http1_client
        an_http2_backends_100_continue_reaches_an_http2_client
        a_backend_refuses_over_http2_before_the_body_and_goes_on
        a_client_that_gives_up_resets_the_backends_stream
    }
    http2_lifecycle {
        a_stream_that_is_reset_resets_the_request_to_the_backend
        a_stalled_stream_gets_504_and_other_streams_continue
    }
    retries {
        a_code_is_retried_whatever_the_method_and_others_are_not
        the_last_response_is_returned_once_attempts_are_used_up
        zero_attempts_switch_off_every_retry
        a_connection_that_breaks_is_retried_for_idempotent_methods_alone
        an_unreachable_service_gets_503_if_the_rule_has_retries
        a_request_that_cannot_be_replayed_does_not_use_an_idle_connection
        a_connection_that_ends_after_an_interim_response_is_retried_too
        a_try_that_takes_too_long_is_retried_for_idempotent_methods_alone
        retry_delays_respect_the_backoff_and_the_requests_deadline
        tries_end_with_the_requests_deadline
        a_body_is_replayed_up_to_1_mib
        an_unstarted_body_can_be_retried_whatever_its_length
        a_partly_sent_body_continues_on_the_next_try
        the_access_log_counts_the_tries
        each_try_has_its_own_timeout_for_100_continue
        a_retry_does_not_use_a_round_robin_turn
    }
    rate_limits {
        each_key_has_its_own_bucket
        a_consumer_has_the_highest_quota_of_its_groups
        tokens_with_one_claim_share_a_bucket
        guessing_is_limited_before_credentials_are_checked
        buckets_are_reset_only_when_the_limit_changes
        responses_report_the_remaining_quota_and_the_retry_time
    }
    faults {
        every_error_response_names_its_cause
        a_rule_timeout_aborts_a_slow_response
        a_stalled_exchange_gets_504
        another_endpoint_takes_over_if_one_refuses
        a_request_waits_for_its_minimum_revision
    }
    grpc {
        routes_with_the_same_name_are_distinguished_by_kind
    }
    grpc_calls {
        calls_are_mirrored_to_services_that_carry_them
        messages_may_be_large
        a_hundred_calls_share_a_connection
        streams_flow_in_each_direction_and_in_both
        errors_arrive_with_their_details
        a_deadline_ends_the_call_at_the_gateway
        the_backend_sees_that_the_client_cancels
        an_endless_stream_waits_for_its_reader
    }
    routing {
        each_request_is_counted_by_its_outcome
        options_and_trace_respect_max_forwards
        a_trusted_proxy_is_believed
        hop_by_hop_headers_are_removed_from_a_response
        filters_change_requests_and_responses
        a_backends_filters_run_after_the_rules_and_for_its_share_alone
        redirects_need_no_backend
        a_changed_table_serves_the_next_request
    }
    compression {
        clients_get_the_same_bytes_in_the_encoding_they_accept
        small_encoded_and_binary_responses_are_not_compressed
        head_and_304_have_the_headers_of_the_200
        a_stream_that_pauses_is_not_delayed
    }
    access_log {
        the_access_log_includes_template_captures
        the_gateways_own_responses_carry_the_logged_request_id
    }
    identity_headers {
        a_filter_also_removes_other_spellings_unless_it_sets_them
        a_header_made_from_the_caller_is_removed_on_all_rules_to_the_service
        only_the_service_receives_the_credential_that_its_policy_sets
    }
    error_pages {
        only_clients_that_prefer_html_get_the_built_in_page
        a_listener_can_hide_names
        a_listener_has_pages_for_requests_without_a_route
        a_refusal_keeps_its_status_and_headers
        the_error_of_a_backend_is_replaced_only_on_request_and_with_its_encoding
        the_headers_of_a_replaced_body_go_with_it
    }
    cache {
        varying_by_a_credential_or_an_identity_means_per_caller
        a_header_that_a_script_has_read_may_identify_the_caller
    }
    cache_fetches {
        concurrent_misses_share_one_fetch
        a_waiter_fetches_for_itself_if_the_response_is_not_for_it
        requests_do_not_wait_after_a_response_that_cannot_be_shared
        a_body_streams_and_is_stored_although_its_client_leaves
        a_purge_covers_a_fetch_in_flight
        one_fetch_renews_a_stale_copy_in_the_background
        arriving_bodies_share_an_eighth_of_the_memory
        the_entries_stay_within_the_memory
    }
    mirrors {
        a_copy_passes_the_rules_filters_and_its_response_is_discarded
        a_chunked_body_is_copied_with_its_trailers
        a_mirror_that_hangs_delays_no_request
        a_service_that_hangs_gets_a_limited_number_of_copies_and_blocks_no_other
        a_copy_of_a_fast_upload_is_complete
        a_mirror_that_lags_is_dropped_and_the_request_goes_on
        a_retried_request_is_copied_only_once
        the_copy_of_an_aborted_request_is_aborted
    }
    rates {
        a_slow_stream_is_aborted_and_other_streams_continue
        waiting_for_the_backend_does_not_count_against_the_client
    }
    sub_paths {
        locations_and_cookie_paths_get_the_prefix_back
    }
    sessions {
        a_cookie_is_valid_on_other_nodes_and_cannot_be_altered
        a_session_precedes_the_weights_of_services_and_endpoints
        the_cookie_names_the_endpoint_that_responded
        rules_share_sessions_only_if_they_name_the_same_cookie
        the_cookie_has_its_attributes
        a_header_carries_a_session
        sessions_stay_if_other_rules_move
        a_hit_of_the_cache_starts_a_session_whose_cookie_is_ignored
    }
    blame {
        a_timeout_counts_only_if_the_service_had_the_request_and_the_time
        a_backends_reaction_to_a_bad_request_does_not_count
        connections_that_slow_clients_hold_do_not_open_the_breaker
        retries_that_a_client_provokes_leave_the_budget_alone
        unavailable_counts_in_headers_and_trailers_and_other_codes_do_not
    }
    trials {
        only_affected_requests_take_part_and_only_with_a_grant
        each_version_of_a_service_keeps_its_connections_and_follows_other_writes
        the_groups_have_separate_cached_responses_and_a_purge_reaches_both
        a_session_keeps_its_table_and_all_its_requests_count
        a_trial_neither_opens_the_breaker_nor_ejects_an_endpoint_of_a_shared_service
        a_rate_limit_that_stays_is_shared_and_a_failing_script_is_not
        late_broken_and_grpc_responses_count_by_their_real_result
        a_change_that_does_not_compile_fails_the_trial
    }
    script {
        filters_do_as_written
    }
    dialogue {
        the_cache_stores_and_renews_responses
        the_cache_keeps_requests_apart
        services_fail_over_and_keep_their_credentials
        a_policy_chooses_the_key_and_the_lifetimes
        scripts_change_requests_and_responses
        policies_have_the_fields_for_kubernetes
        guards_cannot_be_walked_around
        services_serve_files
    }
    outcomes {
        decisions_and_findings_agree_with_real_requests
    }
    login {
        only_navigations_are_redirected
        the_paths_are_reserved_only_if_a_policy_has_a_login
        the_client_secret_is_sent_as_the_provider_supports
        a_callback_must_match_an_attempt_of_this_browser_and_host
        an_attempt_ends_after_ten_minutes
        a_browser_keeps_its_newest_attempts
        a_token_must_be_for_this_login
        a_refusal_gives_403_and_an_outage_503
        userinfo_adds_the_claims_that_the_token_lacks
        the_provider_gets_further_parameters
        a_domain_needs_an_address_that_the_provider_has_verified
        an_issuer_for_all_tenants_admits_only_the_listed_ones
        a_login_waits_for_keys_that_arrive_slowly
        an_unsupported_algorithm_is_named
    }
}

#[test]
fn grpc_calls_carry_metadata_both_ways() {
    super::IS_RELAYED.set(true);
    crate::tests::grpc_calls::unary_calls_carry_metadata_both_ways();
}
