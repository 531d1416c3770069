// Package output formats tables and text for a terminal, and escapes text that comes from other cells.
package output
