// Package security implements the commands for keys, signatures, the audit journal and the control plane.
package security
