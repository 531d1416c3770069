// Package deploy carries out changes to workloads. It is the only package that writes or deletes one.
//
// [Prepare] reads a view of the cluster from each of two hosts, has package plan make a plan from each, and takes the one on
// which they agree. [Commit] also writes that plan. A [Deployment] makes the change a release: it checks host policy, takes
// snapshots, fills new volumes, records the release in the project's [History], and waits until it serves.
package deploy
