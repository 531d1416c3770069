package sandbox

import "os"

// appArmorProfile allows everything. It only keeps the host's profiles from attaching to a container's programs by their paths.
const appArmorProfile = "colloid-container"

// requestProfile makes the programs that this locked thread starts run in appArmorProfile, with all their descendants.
//
// The request must come from the host's user namespace. Where kernel.apparmor_restrict_unprivileged_unconfined is set, a thread
// without CAP_MAC_OVERRIDE there also stays unconfined, and the host's profiles would still attach.
func requestProfile() {
	// This fails on a host without AppArmor, or without the profile. `colloid doctor` reports the latter.
	_ = os.WriteFile("/proc/thread-self/attr/apparmor/exec", []byte("exec "+appArmorProfile), 0)
}
