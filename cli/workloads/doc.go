// Package workloads implements the commands that apply, inspect, change and delete workloads. A command that changes them reads
// its files and arguments into a goal of package plan, and hands that to package deploy.
package workloads
