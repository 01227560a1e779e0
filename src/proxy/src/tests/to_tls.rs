//! Reruns tests from other modules with TLS between the gateway and its backends.

use super::tls_front::with_tls_to_backends;

macro_rules! to_tls {
    ($( $module:ident { $($test:ident)+ } )+) => {
        $( mod $module { $(
            #[test]
            #[ignore = "long: .ci/run runs it"]
            fn $test() {
                super::with_tls_to_backends(super::super::$module::$test);
            }
        )+ } )+
    };
}

to_tls! {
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
    }
    grpc_calls {
        unary_calls_carry_metadata_both_ways
        calls_are_mirrored_to_services_that_carry_them
        messages_may_be_large
        a_hundred_calls_share_a_connection
        streams_flow_in_each_direction_and_in_both
        errors_arrive_with_their_details
        a_deadline_ends_the_call_at_the_gateway
        the_backend_sees_that_the_client_cancels
        an_endless_stream_waits_for_its_reader
    }
    http2 {
        a_service_may_speak_http2
        a_connection_that_ended_is_replaced
        streams_past_the_limit_of_the_backend_get_another_connection
    }
    http2_lifecycle {
        a_stream_that_is_reset_resets_the_request_to_the_backend
    }
    mirrors {
        a_chunked_body_is_copied_with_its_trailers
        a_mirror_that_lags_is_dropped_and_the_request_goes_on
        the_copy_of_an_aborted_request_is_aborted
    }
    retries {
        a_code_is_retried_whatever_the_method_and_others_are_not
        a_connection_that_breaks_is_retried_for_idempotent_methods_alone
        a_partly_sent_body_continues_on_the_next_try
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
