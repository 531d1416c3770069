// Package workloads implements the commands that apply, inspect, change and delete workloads.
package workloads
