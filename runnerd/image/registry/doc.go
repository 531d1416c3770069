// Package registry implements `runnerd fetch`, a process that performs one download and exits. It also parses the
// credentials file for runnerd.
//
// The first packet is a Job. The fetcher then requests a descriptor for each blob (Message) and receives it with a
// resume offset (Grant). It runs as a dedicated user with no capabilities and no_new_privs, and exits with runnerd.
//
// Only HTTPS and public addresses are allowed, unless host policy marks a registry as http or private. This is checked
// on every connection and redirect, after DNS resolution. Credentials go only to their registry and its listed token
// hosts.
//
// A job times out after an hour and a stalled connection after 30 s. An interrupted blob is resumed up to five times
// without progress.
package registry
