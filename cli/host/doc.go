// Package host implements the commands that run and check the local cell.
package host
