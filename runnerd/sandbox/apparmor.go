package sandbox

import "os"

// appArmorProfile allows everything. It only keeps the host's profiles from attaching to a container's programs by their paths.
const appArmorProfile = "colloid-container"

// enterProfile moves this locked thread into appArmorProfile for good. The processes that it starts inherit the profile.
//
// Where kernel.apparmor_restrict_unprivileged_unconfined is set, the change needs CAP_MAC_OVERRIDE in the host's user namespace.
// Without it, the thread also stays unconfined, and the host's profiles still attach. So the change cannot wait for the next exec:
// recent kernels check the capability only then, inside the container's user namespace.
func enterProfile() {
	// This fails on a host without AppArmor, or without the profile. `colloid doctor` reports the latter.
	_ = os.WriteFile("/proc/thread-self/attr/apparmor/current", []byte("changeprofile "+appArmorProfile), 0)
}
