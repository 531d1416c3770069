// Package systemd holds Colloid's unit files. Its tests keep them hardened and in step with the launcher.
package systemd
