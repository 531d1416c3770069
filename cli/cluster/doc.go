// Package cluster implements the commands that join, inspect, drain and remove cells.
package cluster
