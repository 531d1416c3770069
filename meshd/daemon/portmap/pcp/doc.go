// Package pcp implements the MAP request of the Port Control Protocol (RFC 6887) for one UDP port.
//
// The gateway is untrusted. A response must come from its address, be well formed, and echo the request's nonce,
// protocol and port. The granted lifetime is capped at the requested one, and at most AnswersMax datagrams are read per
// request. A Client is not safe for concurrent use.
package pcp
