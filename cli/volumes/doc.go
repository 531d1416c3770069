// Package volumes operates on volumes through the volumed of their hosts, for the commands of package volumecmd and for
// deployments and restores.
package volumes
