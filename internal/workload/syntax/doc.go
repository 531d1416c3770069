// Package syntax parses the text format shared by workload files and host policy files. It returns a tree of statements
// with source positions and leaves their meaning to the caller.
//
// # Syntax
//
//	name argument argument ...          # a statement ends at a newline or ;
//	name argument { statement; statement }
//	name "an argument with spaces" \
//	     and-one-more                   # a trailing backslash continues the line
//
// A Statement is a name, arguments and an optional body. Each argument is a Word, either bare or double-quoted. Quoted
// words support the escapes \" \\ \$ \n \r \t and \u{HEX}. ${NAME} in an argument expands to a variable's value, which
// is never parsed as syntax. A # starts a comment only at the start of a word, so URL fragments need no quotes.
//
// # Limits
//
// Exceeding SourceSizeMax, DepthMax, StatementsMax or ExpandedSizeMax is an error; the tree is never truncated. At most
// ErrorsMax errors are reported.
package syntax
