// Package archtest enforces the project's architecture rules with tests over the source tree: import layering, purity
// of protocol code, documentation, and length limits. It has no importable code.
package archtest
