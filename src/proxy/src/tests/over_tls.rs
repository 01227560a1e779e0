//! Reruns tests from other modules with TLS between the client and the gateway. The tests'
//! plaintext clients connect through a relay that adds TLS.

use super::secure::over_tls;

macro_rules! over_tls {
    ($( $module:ident { $($test:ident)+ } )+) => {
        $( mod $module { $(
            #[test]
            #[ignore = "long: .ci/run runs it"]
            fn $test() {
                super::over_tls(super::super::$module::$test);
            }
        )+ } )+
    };
}

over_tls! {
    bodies {
        a_response_chunk_is_forwarded_before_the_next_is_sent
        a_request_chunk_passes_before_the_next_is_sent
        a_broken_request_body_aborts_the_upstream_request
        a_client_that_leaves_closes_the_upstream_connection
        an_early_response_leaves_no_dirty_connection
        an_upload_continues_after_the_response_began
        a_truncated_response_is_not_completed
        lengths_and_responses_without_bodies_pass_unchanged
        announced_trailers_are_forwarded
        a_connection_is_kept_after_trailers
        a_client_gets_100_continue_even_if_the_backend_ignores_expect
        response_trailers_are_announced_only_if_they_can_follow
        the_backend_decides_whether_the_client_gets_100_continue
    }
    connections {
        connections_are_kept_on_both_sides
        a_request_on_a_stale_connection_is_retried_if_that_is_safe
        slow_request_headers_time_out
        a_resting_connection_serves_further_requests
        a_client_that_reads_late_still_gets_its_whole_response
        an_idle_connection_is_closed
        a_drain_ends_at_its_timeout
        connections_per_address_are_limited
    }
    faults {
        every_error_response_names_its_cause
        a_stalled_exchange_gets_504
        a_client_that_stalls_is_not_the_services_fault
    }
    framing {
        the_backend_gets_only_valid_requests
    }
    grpc_calls {
        unary_calls_carry_metadata_both_ways
        messages_may_be_large
        a_hundred_calls_share_a_connection
        streams_flow_in_each_direction_and_in_both
        errors_arrive_with_their_details
        a_deadline_ends_the_call_at_the_gateway
        the_backend_sees_that_the_client_cancels
        an_endless_stream_waits_for_its_reader
    }
    http2 {
        many_streams_of_one_connection_are_served
        requests_are_refused_over_http2_too
        a_service_may_speak_http2
    }
    http2_lifecycle {
        a_stream_that_is_reset_resets_the_request_to_the_backend
        a_stalled_stream_gets_504_and_other_streams_continue
        an_idle_connection_gets_goaway
        a_drain_finishes_streams_in_flight_and_accepts_no_more
    }
    http2_floods {
        rapid_resets_end_the_connection
        frames_that_carry_nothing_end_the_connection
        streams_without_a_window_time_out_and_release_their_backends
    }
    http2_inputs {
        misplaced_and_malformed_frames_are_refused
    }
    listeners {
        connections_are_spread_over_the_workers
    }
    refusals {
        a_refusal_waits_for_the_responses_before_it
        a_refusal_arrives_although_the_client_is_still_sending
        lingering_after_a_refusal_is_bounded
        a_framing_error_within_a_body_aborts_it
        a_refusal_is_counted_and_logged
        input_after_the_last_request_is_ignored
    }
    tunnels {
        a_websocket_passes_and_outlives_the_table
        a_websocket_passes_over_a_stream_of_http2
        a_tunnel_opens_only_after_the_right_101
        bytes_sent_before_the_101_are_not_forwarded
        other_protocols_pass_and_end_with_either_side
        an_upgrade_with_a_body_passes
        a_101_that_precedes_the_body_is_forwarded_after_it
        a_silent_tunnel_ends
    }
}
