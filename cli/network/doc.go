// Package network implements the commands that show VIPs and the ingress.
package network
