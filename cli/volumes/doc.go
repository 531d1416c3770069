// Package volumes implements the volume commands.
package volumes
