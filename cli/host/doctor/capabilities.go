package doctor

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// Capabilities reports the capabilities that the package grants a helper, and that the operator has dropped from its unit.
// hasUser is set if the helper does not run as root, and so has only its ambient capabilities.
func Capabilities(helper string, granted []uintptr, hasUser bool) []Finding {
	if len(granted) == 0 {
		return nil
	}

	unit := "colloid-" + helper + ".service"
	properties, err := exec.Command("systemctl", "show", "--property=LoadState,CapabilityBoundingSet,AmbientCapabilities", unit).Output()
	if err != nil {
		return nil // Units reports that systemctl fails
	}

	dropped := droppedCapabilities(string(properties), granted, hasUser)
	if len(dropped) == 0 {
		return nil
	}
	return []Finding{{
		Check: "units", Level: Warn,
		Text: fmt.Sprintf("%s lacks %s; /usr/share/doc/colloid/privileges.md says what then stops working", helper, strings.Join(dropped, " and ")),
		Fix:  "unless you intend that, remove the setting with `" + cmdline.Format("systemctl edit %s", unit) + "`, and restart that unit",
	}}
}

func droppedCapabilities(properties string, granted []uintptr, hasUser bool) (dropped []string) {
	values := map[string][]string{}
	for line := range strings.Lines(properties) {
		key, value, _ := strings.Cut(line, "=")
		values[key] = strings.Fields(strings.ToUpper(value))
	}
	if !slices.Contains(values["LoadState"], "LOADED") {
		return nil // a masked unit has no settings
	}

	for _, number := range granted {
		name := workload.LinuxCapabilityName(number)
		isKept := slices.Contains(values["CapabilityBoundingSet"], name) && (!hasUser || slices.Contains(values["AmbientCapabilities"], name))
		if !isKept {
			dropped = append(dropped, name)
		}
	}
	return dropped
}
