// Package testenv is the support that the tests of all packages share: tiers, probes of the host, network namespaces,
// waiting, and building programs.
//
// The Makefile selects a tier through COLLOID_TIER, which is empty (make test), "gate" (make gate) or "full" (make
// test-full). Each tier includes the ones before it. With "soak", the tests of the full tier run at a larger size.
package testenv
