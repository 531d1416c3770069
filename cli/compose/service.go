package compose

import (
	"cmp"
	"fmt"
	"math"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/internal/workload"
)

// healthDefault is Docker's default for both the interval and the timeout of a health check.
const healthDefault = types.Duration(30 * time.Second)

func (s *service) translate() {
	s.logging()
	s.project.checkKeys("service "+s.Name, "", withoutTraefik(s.ServiceConfig), serviceSupport)
	s.Deploy = cmp.Or(s.Deploy, &types.DeployConfig{})
	s.put("name", "project", slices.Compact([]string{s.project.Name, s.project.Spelling})...)
	s.put("name", "docker_compatible", "true")
	s.program()
	s.networks()
	s.ports()
	s.mounts()
	s.lifecycle()
	s.placement()
	s.health()
	s.update()
	s.resources()
	s.container()
	s.traefik()
	s.suggestRoutes()
}

func (s *service) program() {
	image := s.project.imageOf(s.ServiceConfig)
	if s.Build != nil && !s.project.building {
		s.warn("build", "the image %s is built by `colloid up`, `colloid build` or --build, but not by a plain `colloid apply`", image)
	}

	s.put("image", "image", image)
	entrypoint, command := s.Entrypoint, s.Command
	if entrypoint != nil && strings.Join(entrypoint, "") == "" {
		entrypoint, command = command, nil
		if len(entrypoint) == 0 {
			s.fail("entrypoint", "is empty, which leaves nothing to run; add a command")
		}
	}

	s.putIf(len(entrypoint) > 0, "entrypoint", "command", entrypoint...)
	s.putIf(len(command) > 0, "command", "args", command...)
	for _, name := range sorted(s.Environment) {
		s.project.Used[name] = true
		s.putIf(s.Environment[name] != nil, "environment", "env", name, orZero(s.Environment[name]))
		s.putIf(s.Environment[name] == nil, "environment", "unset_env", name)
	}
}

// isInternal reports whether all networks of the service are internal.
func (s *service) isInternal() bool {
	isOpen := func(name string) bool { return !s.project.model.Networks[name].Internal }
	return len(s.Networks) > 0 && !slices.ContainsFunc(sorted(s.Networks), isOpen)
}

// isOutsideCluster reports whether the service has neither an address nor a name in the cluster network.
func (s *service) isOutsideCluster() bool { return s.NetworkMode == "host" || s.NetworkMode == "none" }

func (s *service) networks() {
	s.putIf(s.NetworkMode == "host", "network_mode", "network_mode", "host", s.project.WorkloadName(s.Name))
	s.putIf(s.NetworkMode == "none", "network_mode", "network_mode", "none")
	s.putIf(s.isInternal(), "networks", "network_mode", "internal")
	if s.NetworkMode == "none" {
		s.note("", "its own host name resolves to 127.0.1.1, while under Docker that name has no address without a network")
	}
	if s.isOutsideCluster() {
		return
	}

	// On Docker's default bridge, the containers of all projects reach each other, but not by the names of their services.
	if s.NetworkMode == "bridge" || s.NetworkMode == "default" {
		s.put("network_mode", "network", "bridge")
		return
	}

	model := s.project.model
	var networks []string
	for _, name := range s.NetworksByPriority() {
		networks = append(networks, NativeName(model.Networks[name].Name))
	}

	s.putIf(len(networks) > 0, "networks", "network", networks...)
	s.put("name", "alias", strings.ToLower(s.Name))
	s.putIf(s.ContainerName != "", "container_name", "alias", strings.ToLower(s.ContainerName))
	s.putIf(s.Hostname != "", "hostname", "alias", strings.ToLower(strings.TrimSuffix(s.Hostname, ".")))

	for _, name := range sorted(s.Networks) {
		for _, alias := range orZero(s.Networks[name]).Aliases {
			s.put("networks.aliases", "alias", strings.ToLower(alias), "network="+NativeName(model.Networks[name].Name))
		}
	}

	for _, alias := range s.project.index.aliases[s.Name] {
		s.put("links", "alias", strings.ToLower(alias))
	}
}

var conditions = map[string]workload.Condition{
	types.ServiceConditionHealthy:               workload.ConditionHealthy,
	types.ServiceConditionCompletedSuccessfully: workload.ConditionCompleted,
}

func (s *service) lifecycle() {
	policy, attempts, _ := strings.Cut(cmp.Or(orZero(s.Deploy.RestartPolicy).Condition, s.Restart), ":")
	policy = cmp.Or(map[string]string{"no": "never", "none": "never", "any": "always", "unless-stopped": "always"}[policy],
		policy)
	s.job = strings.HasSuffix(s.Deploy.Mode, "-job") || s.native()["schedule"] != nil || s.project.index.awaited[s.Name]

	// As under Docker, a service that has finished stays stopped. Unlike there, one that fails is restarted, unless it looks like
	// a task; see workload.Spec.LooksLikeTask.
	if policy == "" && !s.job {
		policy = "on-failure"
	}

	s.putIf(policy != "" && (policy != "always" || s.job), "restart", "restart", policy+s.restartLimit(policy, attempts))
	for _, name := range sorted(s.DependsOn) {
		_, enabled := s.project.model.Services[name]
		config := s.DependsOn[name]
		d := workload.Dependency{Name: s.project.WorkloadName(name), Condition: conditions[config.Condition], Optional: !config.Required}
		s.putIf(enabled, "depends_on", "depends_on", d.Words()...)
	}

	s.putIf(s.StopSignal != "", "stop_signal", "stop_signal", s.StopSignal)
	s.putIf(s.StopGracePeriod != nil, "stop_grace_period", "stop_grace", seconds(max(orZero(s.StopGracePeriod), 1)))
}

// restartLimit returns the suffix of a restart policy, such as ":3". attempts is what follows the colon in the key restart.
func (s *service) restartLimit(policy, attempts string) string {
	key := "restart"
	if maximum := orZero(s.Deploy.RestartPolicy).MaxAttempts; maximum != nil {
		key, attempts = "deploy.restart_policy.max_attempts", fmt.Sprint(*maximum)
	}

	limit, err := strconv.ParseUint(cmp.Or(attempts, "0"), 10, 64)
	switch {
	case err != nil:
		s.fail(key, "%q is not a number of restarts; write it as in on-failure:3", attempts)
	case limit > 0 && policy != "on-failure":
		s.warn(key, "the limit has no effect: only on-failure counts restarts")
	case limit > 0: // under Docker too, 0 means no limit
		return fmt.Sprint(":", min(limit, math.MaxUint16))
	}
	return ""
}

func (s *service) placement() {
	mode := strings.TrimSuffix(s.Deploy.Mode, "-job")
	if mode != "" && mode != "global" && mode != "replicated" {
		s.fail("deploy.mode", "unknown mode %q, expected replicated, global, replicated-job or global-job", s.Deploy.Mode)
	}

	everywhere := mode == "global" || s.native()["replicas"] == "all"
	s.putIf(everywhere, "deploy.mode", "replicas", "all")
	s.putIf(!everywhere && s.GetScale() != 1, "deploy.replicas", "replicas", fmt.Sprint(s.GetScale()))

	// Compose runs any number of replicas on one machine.
	holdsPort := slices.ContainsFunc(s.Ports, func(p types.ServicePortConfig) bool { return p.Published != "" && p.Mode == "host" })
	onePerCell := everywhere || holdsPort || len(s.volumes) > 0
	s.putIf(!onePerCell && s.Deploy.Placement.MaxReplicas == 0, "deploy.replicas", "oversubscribe", "true")
	for _, constraint := range s.Deploy.Placement.Constraints {
		const key = "deploy.placement.constraints"
		text := strings.Replace(strings.ReplaceAll(constraint, " ", ""), "==", "=", 1)
		if label, ok := strings.CutPrefix(text, "node.labels."); ok {
			s.put(key, "constraint", label)
		} else if strings.HasPrefix(text, "node.hostname=") || strings.HasPrefix(text, "node.hostname!=") {
			s.put(key, "constraint", strings.TrimPrefix(text, "node."))
		} else {
			s.fail(key, "%q is not a label; use node.hostname, or label the hosts and use node.labels.NAME", constraint)
		}
	}

	switch strings.TrimPrefix(s.Platform, "linux/") {
	case "", "linux":
	case "amd64", "x86_64":
		s.put("platform", "arch", "amd64")
	case "arm64", "arm64/v8", "aarch64":
		s.put("platform", "arch", "arm64")
	default:
		s.fail("platform", "%s is not supported; use linux/amd64 or linux/arm64, or a native wasm block", s.Platform)
	}
}

func (s *service) health() {
	if s.HealthCheck == nil {
		return
	}

	h, words := *s.HealthCheck, []string{"default"}
	testIsNone := len(h.Test) > 0 && h.Test[0] == "NONE"
	if h.Disable || testIsNone {
		s.put("healthcheck", "health", "none")
		return
	}

	if len(h.Test) > 0 {
		words = []string{"exec"}
		if h.Test[0] == "CMD-SHELL" {
			words = append(words, "/bin/sh", "-c")
		}
		words = append(words, h.Test[1:]...)
		h.Interval, h.Timeout = cmp.Or(h.Interval, new(healthDefault)), cmp.Or(h.Timeout, new(healthDefault))
	}

	// Files allow for a slow start with many retries. The time of those beyond the limit becomes a part of the start period.
	const retriesMax, startPeriodMax = 255, types.Duration(time.Hour)
	retries, startPeriod := orZero(h.Retries), orZero(h.StartPeriod)
	if retries > retriesMax {
		excess := types.Duration(min(retries-retriesMax, 1<<16)) * min(cmp.Or(orZero(h.Interval), healthDefault), startPeriodMax)
		retries, startPeriod = retriesMax, min(startPeriod+excess, startPeriodMax)
	}

	s.put("healthcheck", "health", slices.Concat(words, option("interval", orZero(h.Interval)),
		option("timeout", orZero(h.Timeout)), option("failures", retries), option("start_period", startPeriod))...)
}

// option returns the word NAME=VALUE, or nothing if value is zero.
func option[T comparable](name string, value T) []string {
	if value == *new(T) {
		return nil
	}
	return []string{fmt.Sprintf("%s=%v", name, value)}
}

func (s *service) update() {
	u := orZero(s.Deploy.UpdateConfig)
	words := option("rollback", u.FailureAction == "rollback")
	if u.Parallelism != nil { // 0 means all at once
		words = append(words, option("max_unavailable", min(cmp.Or(*u.Parallelism, 255), 255))...)
	}
	if wait := max(u.Delay, u.Monitor); wait > 0 {
		words = append(words, "min_ready="+seconds(wait))
	}

	words = append(words, option("stop_first", s.stopsFirst(u.Order))...)
	s.putIf(len(words) > 0, "deploy.update_config", "update", words...)
}

// stopsFirst reports whether the block must ask for the old container to exit before the new one starts. Docker Compose
// always does that, and a lone worker may rely on it. A server would drop requests meanwhile.
func (s *service) stopsFirst(order string) bool {
	if s.job || s.has("volume") {
		if order == "start-first" {
			s.warn("deploy.update_config.order", "has no effect: a job or a service with a volume always stops first")
		}
		return false
	}
	if order != "" {
		return order == "stop-first"
	}

	isServer := len(s.Ports)+len(s.Expose) > 0
	for _, key := range []string{"ingress", "vip", "port"} {
		isServer = isServer || s.native()[key] != nil
	}
	for _, other := range s.project.model.Services {
		_, isDependant := other.DependsOn[s.Name]
		isServer = isServer || isDependant
	}

	isLoneWorker := !isServer && s.GetScale() == 1
	return s.ContainerName != "" || s.writesHostPath || isLoneWorker
}

func (s *service) resources() {
	limits := orZero(s.Deploy.Resources.Limits)
	cpus := cmp.Or(float32(limits.NanoCPUs), s.CPUS, float32(s.CPUQuota)/float32(cmp.Or(s.CPUPeriod, 100_000)))
	memory, pids := cmp.Or(limits.MemoryBytes, s.MemLimit), cmp.Or(limits.Pids, s.PidsLimit)
	if pids < 0 {
		pids = workload.PidsLimitMax
	}
	if memory > 0 && memory < 6<<20 { // Docker's minimum
		s.fail("mem_limit", "%d bytes is below the minimum of 6m; check the unit, as in 512m", memory)
	}

	s.putIf(cpus > 0, "cpus", "cpu", fmt.Sprintf("%.0fm", cpus*1000))
	s.putIf(memory > 0, "mem_limit", "mem", mebibytes(memory))

	reserved := orZero(s.Deploy.Resources.Reservations)
	reservedMemory := cmp.Or(reserved.MemoryBytes, s.MemReservation)
	s.putIf(reserved.NanoCPUs > 0, "deploy.resources.reservations", "reserve_cpu", fmt.Sprintf("%.0fm", reserved.NanoCPUs*1000))
	s.putIf(reservedMemory > 0, "mem_reservation", "reserve_mem", mebibytes(reservedMemory))

	s.putIf(pids > 0, "pids_limit", "pids", fmt.Sprint(pids))
	s.putIf(s.ShmSize > 0, "shm_size", "shm_size", mebibytes(s.ShmSize))

	for _, name := range sorted(s.Ulimits) {
		u := orZero(s.Ulimits[name])
		s.put("ulimits", "ulimit", name, fmt.Sprintf("%d:%d", cmp.Or(u.Single, u.Soft), cmp.Or(u.Single, u.Hard)))
	}
}

func (s *service) container() {
	s.putIf(s.User != "", "user", "user", s.User)
	s.putIf(s.WorkingDir != "", "working_dir", "workdir", absolute("/", s.WorkingDir))
	s.putIf(s.Hostname != "", "hostname", "hostname", s.Hostname)
	s.putIf(s.DomainName != "", "domainname", "domainname", s.DomainName)
	s.putIf(len(s.GroupAdd) > 0, "group_add", "group_add", s.GroupAdd...)
	s.putIf(orZero(s.Init), "init", "init", "true")
	s.putIf(s.ReadOnly, "read_only", "read_only", "true")
	s.privileges()
	s.putIf(len(s.CapDrop) > 0, "cap_drop", "cap_drop", s.CapDrop...)

	for _, name := range sorted(s.Sysctls) {
		s.put("sysctls", "sysctl", name, s.Sysctls[name])
	}

	s.putIf(len(s.DNS) > 0, "dns", "dns", s.DNS...)
	s.putIf(len(s.DNSSearch) > 0, "dns_search", "dns_search", s.DNSSearch...)
	s.putIf(len(s.DNSOpts) > 0, "dns_opt", "dns_options", s.DNSOpts...)
	for _, name := range sorted(s.ExtraHosts) {
		for _, address := range s.ExtraHosts[name] {
			s.put("extra_hosts", "extra_host", name, address)
		}
	}

	s.checkHostAddresses()
	for _, d := range s.Devices {
		s.device(d)
	}
}

// checkHostAddresses warns of the ways in which a service under Docker reaches its host.
func (s *service) checkHostAddresses() {
	const dockerHostName, dockerBridge = "host.docker.internal", "172.17.0.1"
	const remedy = "use `extra_hosts: [\"" + dockerHostName + ":host-gateway\"]` and that name"
	if s.isOutsideCluster() {
		return
	}

	for _, name := range sorted(s.ExtraHosts) {
		if slices.Contains(s.ExtraHosts[name], workload.HostGateway) {
			s.warn("extra_hosts", "host-gateway is whichever host runs the service, and a program there is reachable only after "+
				"`colloid cluster policy add runnerd 'allow_host_port PORT'`")
		}
		if slices.Contains(s.ExtraHosts[name], dockerBridge) {
			s.warn("extra_hosts", "%s is Docker's address for the host; %s", dockerBridge, remedy)
		}
	}

	for _, name := range sorted(s.Environment) {
		words := strings.FieldsFunc(orZero(s.Environment[name]), func(r rune) bool { return strings.ContainsRune(" ,;:/@=()", r) })
		lacksName := slices.Contains(words, dockerHostName) && s.ExtraHosts[dockerHostName] == nil
		if lacksName || slices.Contains(words, dockerBridge) {
			s.warn("environment", "%s refers to the host in a way that only Docker provides; %s", name, remedy)
		}
	}
}

// seconds and mebibytes round up to the units of the native keys.
func seconds(d types.Duration) string {
	return fmt.Sprintf("%ds", (time.Duration(d)+time.Second-1)/time.Second)
}

func mebibytes(n types.UnitBytes) string { return fmt.Sprintf("%dmb", (n+1<<20-1)>>20) }

// device translates an entry of devices. The permission m is ignored, because no container can create device nodes.
func (s *service) device(d types.DeviceMapping) {
	permissions := cmp.Or(d.Permissions, "rw")
	words := []string{path.Clean(d.Source), path.Clean(cmp.Or(d.Target, d.Source))}
	isRandom := listed("/dev/random /dev/urandom", words[0]) && listed("/dev/random /dev/urandom", words[1])
	isStandard := words[0] == words[1] && listed("/dev/null /dev/zero /dev/full /dev/tty", words[0])

	switch {
	case isRandom || isStandard: // every container has them, and /dev/random no longer blocks
	case !strings.HasPrefix(d.Source, "/"):
		s.fail("devices", "%s is a CDI name, which is not supported; give the device's path", d.Source)
	case !strings.Contains(permissions, "r") || strings.Trim(permissions, "rwm") != "":
		s.fail("devices", "%s has the permissions %q; use r or rw", d.Source, permissions)
	case strings.Contains(permissions, "w"):
		s.put("devices", "device", words...)
	default:
		s.put("devices", "device", append(words, "read_only=true")...)
	}
}
