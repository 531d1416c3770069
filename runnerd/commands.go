package runnerd

import (
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/procfs"
)

// command handles one command. It returns an error only for a protocol violation, which closes the session.
func (s *Supervisor) command(from *session, c *runnerpb.Command) error {
	switch body := c.Body.(type) {
	case *runnerpb.Command_Start:
		return s.start(from, body.Start)
	case *runnerpb.Command_StartFragment:
		start, err := from.reassemble(body.StartFragment)
		if start == nil {
			return err
		}
		return s.start(from, start)
	case *runnerpb.Command_Statement:
		s.verifier.add(from, body.Statement)
		return nil
	case *runnerpb.Command_Stop:
		return s.stopCommand(from, body.Stop)
	case *runnerpb.Command_List:
		s.checkPolicy()
		s.relist()
		return nil
	case *runnerpb.Command_Attach:
		return s.attach(from, body.Attach)
	case *runnerpb.Command_Host:
		return s.host(from, body.Host)
	case *runnerpb.Command_Publish:
		return s.publisher.receive(body.Publish)
	case *runnerpb.Command_KeepImages:
		return s.copier.Receive(body.KeepImages)
	case *runnerpb.Command_ImageUses:
		s.cleaner.Answered(body.ImageUses)
		return nil
	case *runnerpb.Command_CheckPorts:
		return s.checkPorts(from, body.CheckPorts)
	case *runnerpb.Command_NoBlob:
		s.blobs.refused(from, body.NoBlob)
		return nil
	}

	// A newer meshd may send commands that this version lacks, which is no reason to disconnect it.
	s.audit.Denied(from.Source(), "command", "unknown to this version")
	return nil
}

// host handles a change of the host's address. Running processes keep the old address in their environment, so their
// health checks move to the new one and restart them if they do not respond there. Containers have their own addresses
// and are unaffected.
func (s *Supervisor) host(from *session, m *runnerpb.Host) error {
	address, ok := netip.AddrFromSlice(m.Address)
	if !ok {
		return fmt.Errorf("host address has %d bytes, expected 4 or 16", len(m.Address))
	}

	address = address.Unmap()
	s.meshPort = uint16(m.Port)
	for _, i := range s.instances {
		if i.address == address || i.phase == phaseDenied {
			continue
		}

		i.address = address
		container := i.spec.Runtime == workload.RuntimeOCI
		started := i.phase == phaseRunning || i.phase == phaseLaunching

		// A process that is not ready may be waiting for the old address, so it starts its next health check as failing.
		i.moved = !container && started && i.ready != readinessReady
		s.write(i)
		if i.phase == phaseRunning && !container {
			s.running(i) // probe the new address
		}
	}

	return nil
}

var errNoID = errors.New("the command has no instance ID")

func instanceID(m *runnerpb.InstanceID) (InstanceID, error) {
	if m == nil {
		return InstanceID{}, errNoID
	}
	if m.Slot > 1<<16-1 {
		return InstanceID{}, fmt.Errorf("slot %d is above 65535", m.Slot)
	}
	return InstanceID{KeyHash: m.KeyHash, Slot: uint16(m.Slot), Digest: m.Digest}, nil
}

// start starts an instance, or reports its state if it exists. With PrepareOnly it only prefetches the workload. A start
// that the host refuses becomes a denial; an error is a protocol violation.
func (s *Supervisor) start(from *session, m *runnerpb.Start) error {
	id, err := instanceID(m.Id)
	if err != nil {
		return err
	}
	if s.releasing {
		return nil // the host is shutting down, and accepts the command again after its restart
	}

	s.checkPolicy()
	if i := s.instances[id]; i != nil && i.phase != phaseDenied {
		if m.PrepareOnly {
			s.prefetch.Follow(id) // the result of its launch answers the prefetch
			return nil
		}
		i.dirty = true // reply to a repeated command by resending the state
		s.followRoutes(i, routePortsOf(m))
		s.setRunsOnce(i, m.RunsOnce)
		if m.ResetBackoff {
			s.resetBackoff(i)
		}
		if i.isEdit(m) {
			s.edit(from, i, m)
		} else {
			s.supplyAgain(from, i, m)
		}
		return nil
	}
	if m.ResetBackoff {
		return nil // the instance has been removed meanwhile
	}

	i := &instance{id: id, specBytes: m.Spec, cell: m.CellId, ranElsewhere: m.RanElsewhereUnixSeconds, routePorts: routePortsOf(m), runsOnce: m.RunsOnce}
	permit, err := s.admit(i, m)
	if err == nil {
		err = s.options.Process.Admit()
	}
	if err == nil {
		if m.PrepareOnly {
			_, err = s.check(i.spec) // includes the image, which a real start checks at launch
		} else {
			err = s.room(i.spec)
		}
	}

	if err != nil {
		s.deny(i, err)
		s.audit.Denied(from.Source(), "start "+id.String()+" "+quoteKey(i.key), i.reason)
		return nil
	}

	if m.PrepareOnly {
		// The host now allows the revision, so an earlier denial is void.
		if denied := s.instances[id]; denied != nil {
			s.dropDenial(id)
			s.forget(denied)
		}

		job := s.newJob(i, permit)
		job.StartsSoon = m.StartsSoon
		s.prefetch.Add(from.Source(), job)
		return nil
	}

	s.dropDenial(id)
	i.directory = filepath.Join(s.options.Directory, instancesDirName, id.String())
	i.phase = phaseLaunching

	s.instances[id] = i
	s.prefetch.Started(id)
	s.audit.Record(from.Source(), "start "+id.String()+" "+quoteKey(i.key),
		"allowed: "+permit.String())
	s.beginLaunch(i, "")
	return nil
}

// admit validates a Start command without reading the workload's files, and initializes the instance.
func (s *Supervisor) admit(i *instance, m *runnerpb.Start) (policy.Permit, error) {
	if _, _, ok := workload.SplitKey(m.Key); !ok {
		return policy.Permit{}, fmt.Errorf("invalid workload key %s", quoteKey(m.Key))
	}

	i.key = m.Key
	spec, err := workload.Decode(m.Spec)
	if len(m.Spec) > workload.RegisterSizeMax { // events repeat it, and must fit a ring record
		err = fmt.Errorf("it has %d bytes, expected at most %d", len(m.Spec), workload.RegisterSizeMax)
	}
	if err != nil {
		i.specBytes = nil // the denial must not repeat it
		return policy.Permit{}, fmt.Errorf("the specification is invalid: %w", err)
	}

	i.spec = spec
	if err := workload.CheckKey(m.Key, spec); err != nil {
		return policy.Permit{}, fmt.Errorf("the specification does not match the workload kind in its key: %w", err)
	}
	if digest := spec.InstanceDigest(); digest != i.id.Digest {
		return policy.Permit{}, fmt.Errorf("the specification has digest %016x, but the command expects %016x",
			digest, i.id.Digest)
	}
	spec, err = workload.Join(spec, m.Launch)
	if err != nil {
		return policy.Permit{}, fmt.Errorf("invalid launch settings: %w", err)
	}

	i.spec, i.launchBytes = spec, m.Launch
	address, ok := netip.AddrFromSlice(m.Address)
	if !ok && len(m.Address) != 0 {
		return policy.Permit{}, fmt.Errorf("address has %d bytes, expected 4 or 16", len(m.Address))
	}

	if ok {
		i.address = address.Unmap()
	} else {
		i.address = netip.AddrFrom4([4]byte{127, 0, 0, 1})
	}

	if err := s.verifier.admit(i, m); err != nil {
		return policy.Permit{}, err
	}

	// An unusable policy file admits nothing new, but must not keep the host's services down after a reboot.
	if err := s.policyFile.Err(); err != nil && !s.admittedBeforeReboot(i) {
		return policy.Permit{}, err
	}

	permit, err := s.policy.Check(spec)
	if err != nil {
		return policy.Permit{}, err
	}

	// A prefetch needs no secrets. meshd sends them with the prefetch of an update, so that they are checked early.
	if m.PrepareOnly && len(m.Environment)+len(m.Files) == 0 {
		return permit, nil
	}
	if err := i.setSecrets(m, permit, &s.verifier); err != nil {
		return policy.Permit{}, err
	}

	return permit, nil
}

// supplyAgain restores an adopted instance's secrets, and launches it if it was waiting for them.
func (s *Supervisor) supplyAgain(from *session, i *instance, m *runnerpb.Start) {
	if !i.awaitsEnvironment() {
		return
	}

	permit, err := s.check(i.spec)
	if err == nil {
		err = i.setSecrets(m, permit, &s.verifier)
	}
	if err != nil {
		s.audit.Denied(from.Source(), "start "+i.id.String()+" "+quoteKey(i.key), "environment refused: "+err.Error())
		return
	}

	s.resume(i)
}

// resume goes on with all that has waited for an instance's secrets.
func (s *Supervisor) resume(i *instance) {
	if i.phase == phaseRunning {
		wasUnready := i.ready == readinessFailed
		reason := i.reason
		s.running(i) // restart the health check, which needs the secrets
		if wasUnready {
			// The failure stands until the check passes, so that an instance that is really unhealthy is still restarted.
			s.healthChanged(i, false, reason)
		}
	}

	isBackoffOver := i.next <= procfs.BootTime() // otherwise the timer of waitForNext launches it
	if i.phase == phaseWaiting && isBackoffOver {
		s.beginLaunch(i, i.reason)
	}
}

// room checks spec against the policy's capacity limits. Like placement, it ignores resources that spec does not request.
func (s *Supervisor) room(spec *workload.Spec) error {
	count, millicores, mebibytes := 0, uint64(spec.Reserved().CPUMillicores), uint64(spec.Reserved().MemoryMiB)
	for _, i := range s.instances {
		if i.phase != phaseDenied {
			count++
			millicores += uint64(i.spec.Reserved().CPUMillicores)
			mebibytes += uint64(i.spec.Reserved().MemoryMiB)
		}
	}

	p := s.policy
	switch {
	case count >= p.Instances:
		return fmt.Errorf("the host's policy allows %d instances and all are in use", p.Instances)
	case p.CPUMillicores > 0 && spec.Reserved().CPUMillicores > 0 && millicores > uint64(p.CPUMillicores):
		return fmt.Errorf("instances would need %d millicores, but the host's policy allows %d",
			millicores, p.CPUMillicores)
	case p.MemoryMiB > 0 && spec.Reserved().MemoryMiB > 0 && mebibytes > uint64(p.MemoryMiB):
		return fmt.Errorf("instances would need %d MiB, but the host's policy allows %d", mebibytes, p.MemoryMiB)
	}

	return nil
}

// deny records a denial, evicting the oldest beyond deniedMax.
func (s *Supervisor) deny(i *instance, reason error) {
	s.dropDenial(i.id)
	s.prefetch.Unpin(i.id)
	s.instances[i.id] = i
	i.directory = ""
	s.enter(i, phaseDenied, reason.Error())

	s.denials = append(s.denials, i.id)
	if len(s.denials) > deniedMax {
		if oldest := s.instances[s.denials[0]]; oldest != nil { // defensive: a removed instance loses its denial
			s.forget(oldest)
		}
		s.denials = s.denials[1:]
	}
}

// dropDenial removes the denial of an instance, if there is one, without telling meshd.
func (s *Supervisor) dropDenial(id InstanceID) {
	for n, denied := range s.denials {
		if denied == id {
			s.denials = append(s.denials[:n:n], s.denials[n+1:]...)
			break
		}
	}

	if i := s.instances[id]; i != nil && i.phase == phaseDenied {
		delete(s.instances, id)
	}
}

// stopCommand stops and removes an instance.
func (s *Supervisor) stopCommand(from *session, m *runnerpb.Stop) error {
	id, err := instanceID(m.Id)
	if err != nil {
		return err
	}
	if m.PreparedOnly {
		s.prefetch.Withdraw(id)
		return nil
	}

	i := s.instances[id]
	if i == nil {
		s.announceGone(&runnerpb.Instance{Id: id.Message(), State: runnerpb.InstanceState_INSTANCE_GONE})
		return nil
	}

	grace := min(time.Duration(m.GraceMilliseconds)*time.Millisecond, graceMax)
	if i.phase != phaseStopping { // meshd repeats its commands, and one entry is enough
		s.audit.Record(from.Source(), "stop "+id.String()+" "+quoteKey(i.key),
			fmt.Sprintf("allowed: grace %v", grace))
	}

	s.stop(i, grace, "stopped on request", "")
	return nil
}

func quoteKey(key string) string { return fmt.Sprintf("%.100q", key) }
