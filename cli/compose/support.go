package compose

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
)

// support classifies the keys of a Compose object. Each list holds dotted keys, or KEY=VALUE for a single value,
// separated by spaces. An unlisted key is an error, so keys that Compose gains later are never dropped silently.
type support struct {
	translated string
	nested     string            // keys whose children are classified individually
	harmless   map[string]string // why the keys have no effect; they cause a warning
	remedies   map[string]string // advice for rejected keys

	isExtensible bool // the object may have x-colloid
}

const (
	restartsBackOff = "restarts continue with increasing delays"
	noLabels        = "Colloid does not store labels"

	misplacedExtension = "not supported here; move it to the first level of a service or of a top-level volume"
)

var serviceSupport = support{
	isExtensible: true,
	translated: `name profiles extends image build entrypoint command environment env_file container_name hostname links
		ports expose tmpfs configs secrets restart stop_signal stop_grace_period scale platform cpus
		cpu_quota cpu_period mem_limit pids_limit shm_size ulimits user working_dir init read_only cap_add cap_drop sysctls
		devices security_opt networks.aliases networks.priority volumes.type volumes.source volumes.target volumes.read_only
		volumes.bind volumes.tmpfs volumes.consistency deploy.mode deploy.replicas deploy.endpoint_mode=vip
		deploy.restart_policy.condition deploy.restart_policy.max_attempts deploy.placement.constraints deploy.placement.max_replicas_per_node=1
		deploy.resources.limits.cpus deploy.resources.limits.memory deploy.resources.limits.pids
		deploy.update_config.parallelism deploy.update_config.delay deploy.update_config.monitor deploy.update_config.order
		deploy.update_config.failure_action=rollback deploy.update_config.failure_action=pause
		depends_on.condition depends_on.required pull_policy=always pull_policy=never pull_policy=missing pull_policy=if_not_present
		network_mode=host network_mode=none dns dns_search extra_hosts ipc=private cgroup=private runtime=runc
		network_mode=bridge network_mode=default dns_opt domainname group_add volumes.volume.nocopy mem_reservation
		deploy.resources.reservations.cpus deploy.resources.reservations.memory healthcheck.test healthcheck.interval
		healthcheck.timeout healthcheck.retries healthcheck.start_period healthcheck.disable volumes_from volumes.volume.subpath`,
	nested: `healthcheck depends_on networks volumes volumes.volume deploy deploy.restart_policy deploy.placement deploy.resources
		deploy.resources.limits deploy.resources.reservations deploy.update_config`,
	harmless: map[string]string{
		"labels label_file annotations deploy.labels volumes.volume.labels": noLabels,

		"stdin_open tty attach":          "containers run detached; use `colloid exec` for a terminal",
		"depends_on.restart":             "a service keeps its address when it is updated, so its clients are not restarted",
		"healthcheck.start_interval":     "a service that is starting is checked several times a second at first, and then less often",
		"develop":                        "apply the file again after a change",
		"logging":                        "only the drivers none and journald apply; logs are rotated on each host and read with `colloid logs`",
		"pull_policy pull_refresh_after": "a tag is resolved when it is first applied, and again only with --pull or pull_policy: always",

		"memswap_limit mem_swappiness": "a service with a memory limit gets no swap",
		"cpu_shares":                   "set `cpus` to limit a service, or `deploy.resources.reservations` to reserve capacity for it",
		"deploy.restart_policy.delay deploy.restart_policy.window": restartsBackOff,
		"deploy.rollback_config":                                   "a rollback follows the update_config of the revision that it restores",
	},
	remedies: map[string]string{
		"privileged":                     "remove `privileged: true`, and list the devices that the service uses under `devices`; or " + useProcess,
		"pid ipc uts userns_mode cgroup": "remove it, or " + useProcess,
		"device_cgroup_rules gpus deploy.resources.reservations.devices": "" +
			"list the device's path under `devices`, and grant it in host policy",
		"networks.ipv4_address networks.ipv6_address": "use the service's name, which has a stable address",

		"network_mode":            "use host or none, or remove it and reach other services by name",
		"external_links":          "join the other service's network with `external: true`",
		"runtime":                 "host policy selects the container runtime; run Wasm modules in a native `wasm` block",
		"storage_opt":             "set disk under " + extension,
		"pre_start":               "use a separate service and depends_on with service_completed_successfully",
		"post_start pre_stop":     "run the command from the entrypoint",
		"use_api_socket provider": "there is no Docker daemon, so remove it",
	},
}

var networkSupport = support{
	translated: "name external attachable internal enable_ipv6 driver=bridge driver=overlay",
	harmless:   map[string]string{"labels": noLabels, "ipam": "addresses come from the range in bpfd.policy"},
}

var volumeSupport = support{
	isExtensible: true,
	translated:   "name external driver=local",
	harmless:     map[string]string{"labels": noLabels},
	remedies: map[string]string{
		"driver driver_opts": "remove it for a replicated volume; for NFS or SMB, mount the share on the hosts, and give the " +
			"service that path",
	},
}

var fileSupport = support{
	translated: "name file environment content",
	harmless:   map[string]string{"labels": noLabels},
	remedies:   map[string]string{"external driver": "provide the content with `file` or `environment`"},
}

func listed(list, key string) bool { return slices.Contains(strings.Fields(list), key) }

func lookup(texts map[string]string, key string) string {
	for list, text := range texts {
		if listed(list, key) {
			return text
		}
	}
	return ""
}

// checkProject checks everything outside the services.
func (p *Project) checkProject() {
	taken := map[[2]string]string{}
	unique := func(kind, name, native string) {
		if other := taken[[2]string{kind, native}]; other != "" {
			p.fail(kind+" "+name, "name", fmt.Sprintf("both it and %s become %s; rename one", other, native))
		}
		taken[[2]string{kind, native}] = name
	}

	for _, name := range sorted(p.model.Services) {
		unique("service", name, p.WorkloadName(name))
	}

	for _, name := range sorted(p.model.Networks) {
		unique("network", name, NativeName(p.model.Networks[name].Name))
		p.checkKeys("network "+name, "", p.model.Networks[name], networkSupport)
		if enable := p.model.Networks[name].EnableIPv6; enable != nil && !*enable {
			p.warn("network "+name, "enable_ipv6", "has no effect: containers have IPv6, but the names of services lead to IPv4")
		}
	}

	for _, name := range sorted(p.model.Volumes) {
		unique("volume", name, NativeName(p.model.Volumes[name].Name))
		p.checkKeys("volume "+name, "", p.model.Volumes[name], volumeSupport)
	}

	for _, name := range sorted(p.model.Secrets) {
		p.checkKeys("secret "+name, "", p.model.Secrets[name], fileSupport)
	}

	for _, name := range sorted(p.model.Configs) {
		p.checkKeys("config "+name, "", p.model.Configs[name], fileSupport)
	}

	for _, name := range sorted(p.model.Jobs) {
		p.fail("job "+name, "jobs", "not supported; define a service with schedule under "+extension)
	}
}

// checkKeys reports the keys that are set in object but not translated. object is a struct of compose-go, or a
// pointer to, list of or map of such structs.
func (p *Project) checkKeys(subject, prefix string, object any, s support) {
	switch v := reflect.Indirect(reflect.ValueOf(object)); v.Kind() {
	case reflect.Slice, reflect.Map:
		for _, element := range v.Seq2() {
			p.checkKeys(subject, prefix, element.Interface(), s)
		}
	case reflect.Struct:
		for _, field := range reflect.VisibleFields(v.Type()) {
			name, _, _ := strings.Cut(field.Tag.Get("yaml"), ",")
			key, value := prefix+name, v.FieldByIndex(field.Index)
			isCollection := value.Kind() == reflect.Map || value.Kind() == reflect.Slice
			empty := value.IsZero() || (isCollection && value.Len() == 0)

			isKey := name != "" && name != "-" && field.Name != "Extensions"
			switch {
			case field.Name == "Extensions" && (prefix != "" || !s.isExtensible):
				if extensions, _ := value.Interface().(types.Extensions); extensions[extension] != nil {
					p.fail(subject, prefix+extension, misplacedExtension)
				}
			case empty || !isKey:
			case listed(s.translated, key) || listed(s.translated, fmt.Sprintf("%s=%v", key, value)):
			case listed(s.nested, key):
				p.checkKeys(subject, key+".", value.Interface(), s)
			case lookup(s.harmless, key) != "":
				p.warn(subject, key, "has no effect: "+lookup(s.harmless, key))
			default:
				p.fail(subject, key, "not supported; "+cmp.Or(lookup(s.remedies, key), "remove it"))
			}
		}
	}
}
