// Package testenv is the support that the tests of all packages share: tiers, probes of the host, network namespaces,
// waiting, and building programs.
//
// The Makefile selects a tier through COLLOID_TIER, which is empty (make test), "gate" (make gate), "full" (make
// test-full) or "soak" (make soak). Each tier includes the ones before it.
package testenv
