package cell

import (
	"fmt"

	"colloid.net/ipc/api"
)

// metrics returns the counters and gauges of status.
func (c *Cell) metrics() []api.Metric {
	n, t := &c.counters, &c.transport.Counters
	sessions := c.Sessions().Stats
	counter := func(name, help string, value uint64) api.Metric {
		return api.Metric{Name: "colloid_" + name, Help: help, Kind: "counter", Value: float64(value)}
	}
	gauge := func(name, help string, value float64) api.Metric {
		return api.Metric{Name: "colloid_" + name, Help: help, Kind: "gauge", Value: value}
	}

	metrics := []api.Metric{
		counter("datagrams_received_total", "datagrams read from the socket", t.Received),
		counter("datagrams_sent_total", "datagrams written to the socket", t.Sent),
		counter("datagram_bytes_sent_total", "bytes written to the socket", t.SentBytes),
		counter("datagrams_malformed_total", "datagrams that could not be parsed", t.Malformed),
		counter("datagrams_unsealed_total", "datagrams that failed authentication", t.Unsealed),
		counter("datagrams_refused_total", "authentic datagrams from cells that are not members", t.Refused),
		counter("handshakes_total", "session handshakes begun or answered", sessions.Initiated+sessions.Responded),
		counter("handshakes_deferred_total", "handshakes answered with a cookie because of load", sessions.Cookies),
		counter("handshakes_dropped_total", "handshakes that were invalid or over a rate limit", sessions.Dropped),
		counter("records_rejected_total", "records refused by the store", n.rejected),
		counter("records_verified_total", "signed records checked before merging", n.verified),
		counter("records_forged_total", "records with a missing or invalid signature", n.forged),
		counter("messages_unhandled_total", "messages of types this version does not handle", n.unhandled),
		counter("datagrams_other_version_total", "datagrams with an unsupported protocol version", t.OtherVersion),
		counter("messages_no_version_total", "messages to cells without a protocol version in common", t.NoVersion),
		counter("messages_unroutable_total", "messages to cells without a known address", t.Unroutable),
		counter("datagrams_guarded_total", "datagrams dropped by the amplification limit", t.Guarded),
		counter("datagrams_too_large_total", "datagrams that exceeded the path MTU", n.mtuErrors),
		counter("datagrams_relayed_total", "datagrams sent through a relay", t.Relayed),
		counter("datagrams_passed_on_total", "datagrams relayed for other cells", t.PassedOn),
		counter("relays_refused_total", "datagrams that this cell refused to relay", t.RelayRefused),
		counter("joins_dropped_total", "join requests dropped by rate limits or as malformed", c.lifecycle.JoinsDropped),
		counter("accusations_total", "suspicions published by this cell", n.suspects),
		counter("deaths_declared_total", "cells declared dead by this cell", n.deaths),
		counter("refutations_total", "suspicions that this cell refuted", n.refutations),
		counter("antientropy_sessions_total", "completed anti-entropy sessions", n.sessions),
		gauge("keys", "keys in the replicated store", float64(c.store.Len())),
		gauge("store_bytes", "memory used by the replicated store", float64(c.store.MemoryBytes())),
		gauge("members", "number of other known cells", float64(c.members.Len())),
		gauge("conflicts", "configuration keys with conflicting values", float64(len(c.views.conflicts))),
	}

	for kind, dropped := range t.UnknownTypes {
		if dropped > 0 {
			metrics = append(metrics, counter(fmt.Sprintf("messages_unknown_type_%02x_total", kind),
				"datagrams of a message type that this version does not know", dropped))
		}
	}

	if c.config.Metrics != nil {
		metrics = append(metrics, c.config.Metrics()...)
	}

	return metrics
}
