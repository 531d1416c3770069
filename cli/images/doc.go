// Package images implements "colloid images", and pushes and resolves images for other commands.
package images
