// Package restore returns projects and volumes to an earlier state. It implements "colloid releases", "colloid rollback",
// "colloid restore", "colloid volumes restore" and "colloid apply --data-from", which share the procedure in steps.go.
package restore
