// Package exit defines the exit statuses of the colloid command and the errors that carry them.
package exit
