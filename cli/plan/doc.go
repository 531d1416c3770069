// Package plan decides how the workloads of a cluster change.
//
// Every command that changes workloads states a [Goal]. [Make] compares the goal with one [View] of the cluster, and returns
// a [Plan]: the writes, the deletions, and a [Finding] for everything that the operator should know or must not do. The
// guards that make the findings look only at the change, so every command gets the same ones.
//
// The package is pure. Random names and the digests of images and secrets are parts of the goal. The same goal and view
// therefore give the same plan, which lets package deploy compare the plans that follow from the views of two hosts.
package plan
