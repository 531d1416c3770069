package releases

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/blobs"
)

// list serves api.CodeReleases. It omits a release whose body has not arrived.
func (c *Controller) list(project []byte, reply func(controller.Response)) {
	list := []api.Release{}
	for _, r := range c.projects[string(project)] {
		if described, ok := c.open(r); ok && !r.isPlan() {
			list = append(list, described)
		}
	}

	reply(controller.JSON(list))
}

// restorePlan serves api.CodeRestorePlan.
func (c *Controller) restorePlan(name []byte, reply func(controller.Response)) {
	project, id, _ := strings.Cut(string(name), ".")
	for _, r := range c.projects[project] {
		if r.id != id || !r.isPlan() {
			continue
		}
		if described, ok := c.open(r); ok {
			reply(controller.JSON(described))
			return
		}
	}

	reply(controller.Failure(api.ErrorAgain, "the plan has not reached this host\n"+
		"  Bring back the host on which the restore began."))
}

// record serves api.CodeRecordRelease. It replies once the release is durable on this cell.
func (c *Controller) record(payload []byte, reply func(controller.Response)) {
	var described api.Release
	err := json.Unmarshal(payload, &described)
	if err == nil && len(described.Revisions) == 0 {
		c.storeOutcome(described)
		reply(controller.Response{Status: api.OK})
		return
	}

	key := schema.ReleaseKey(described.Project, described.ID)
	_, _, isValid := schema.SplitRelease(key)
	_, exists := c.host.Value(key)
	used, limit := c.host.KeyQuota()
	isPlan := len(described.RestorePlan) > 0
	switch {
	case isPlan && exists: // the CLI hands it to two cells
		reply(controller.Response{Status: api.OK})
		return
	case err != nil || !isValid || exists:
		reply(controller.Failure(api.ErrorInvalid, "malformed release"))
		return
	case c.host.Self().Booting:
		reply(controller.Syncing())
		return
	case used >= limit-limit/4: // the rest is left to workloads and their replicas
		reply(controller.Failure(api.ErrorNoSpace, controller.ErrNoRoom.Error()))
		return
	}

	described.Number = 1
	if list := c.projects[described.Project]; len(list) > 0 {
		described.Number += list[0].Number
	}
	if isPlan {
		described.Number = 0
	}

	plain, _ := json.Marshal(described) // it has just been decoded
	digest, sealed := c.host.Seal(described.Project, plain)
	body := blobs.ID{Workload: described.Project, Digest: digest}
	if err := c.bodies.CheckDeployQuota(body, len(sealed)); err != nil {
		reply(controller.Failure(api.ErrorNoSpace, err.Error()))
		return
	}

	written := func(err error) {
		if err != nil {
			reply(c.host.WriteFailure(key, err))
			return
		}

		if !isPlan {
			c.retire(described)
		}
		described.Revisions, described.RestorePlan = nil, nil
		reply(controller.JSON(described))
	}

	c.bodies.Keep(body, sealed, func(err error) {
		if err != nil {
			written(err)
			return
		}
		c.host.Write(key, header{Body: digest, Number: described.Number}.encode(), written)
	})
}

// storeOutcome ignores a release that is no longer retained.
func (c *Controller) storeOutcome(described api.Release) {
	for _, r := range c.projects[described.Project] {
		if r.id == described.ID {
			updated := r.header // r mirrors the store, which may refuse the write
			updated.Outcome = uint8(max(0, slices.Index(outcomes, described.Outcome)))
			c.host.Publish(r.key(), append(updated.encode(), strings.Join(validRefusals(described.Refused), " ")...))
			return
		}
	}
}

// retire removes the releases for which a new one leaves no place.
func (c *Controller) retire(added api.Release) {
	older := slices.DeleteFunc(slices.Clone(c.projects[added.Project]), func(r *release) bool { return r.id == added.ID || r.isPlan() })

	lastGood := slices.IndexFunc(older, (*release).isGood)
	for i, r := range older {
		if i+1 >= api.ReleasesRetained && i != lastGood {
			c.host.Publish(r.key(), nil)
		}
	}
}

// keepSecrets serves api.CodeKeepSecrets. If no spec comes to name the result, the store of bodies removes it.
func (c *Controller) keepSecrets(payload []byte, reply func(controller.Response)) {
	var request api.KeepSecrets
	if json.Unmarshal(payload, &request) != nil || !schema.IsWorkload([]byte(request.Key)) {
		reply(controller.Failure(api.ErrorInvalid, "malformed request"))
		return
	}

	name := schema.WorkloadName(request.Key)
	old, oldErr := c.environment(name, request.Old)
	present, presentErr := c.environment(name, request.Present)
	if err := cmp.Or(oldErr, presentErr); err != nil {
		reply(controller.Failure(api.ErrorNotFound, err.Error()))
		return
	}

	original := workload.Environment{Variables: slices.Clone(old.Variables), Files: slices.Clone(old.Files), Launch: old.Launch}
	kept := api.KeptSecrets{Digest: request.Old, Launch: old.Launch, Rotated: old.KeepSecrets(present)}
	kept.IsEdit = old.CheckEdit(&original) == nil
	kept.Changes = workload.DiffEnvironments(present, old)
	if len(kept.Rotated) == 0 {
		reply(controller.JSON(kept))
		return
	}

	plain, err := workload.EncodeEnvironment(old)
	if err != nil {
		reply(controller.Failure(api.ErrorInvalid, err.Error()))
		return
	}

	digest, sealed := c.host.Seal(name, plain)
	kept.Digest = digest
	c.bodies.Put(blobs.ID{Workload: name, Digest: digest}, sealed, func(_ bool, err error) {
		if err != nil {
			reply(c.host.WriteFailure(request.Key, err))
			return
		}
		reply(controller.JSON(kept))
	})
}

func (c *Controller) environment(name string, digest [32]byte) (*workload.Environment, error) {
	if digest == [32]byte{} {
		return new(workload.Environment), nil
	}

	plain, err := c.bodies.Open(blobs.ID{Workload: name, Digest: digest})
	if err != nil {
		return nil, err
	}

	return workload.DecodeEnvironment(plain)
}
