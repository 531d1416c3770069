// Package update implements `colloid update`, which tries a project's new images on an isolated copy with its real data, and deploys
// them only if that copy works.
//
// A run never restores data, and each of its steps can be cut off: the next run deletes what is left of the copy, and completes a
// deploy that has begun. The package has no way of its own to copy, deploy or wait. It uses those of `up --data-from`, of a
// release and of `rollback`.
package update
