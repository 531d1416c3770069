package keyring

import (
	"encoding/json"
	"maps"
	"math"
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

func (k *Keyring) command(payload []byte, reply func(controller.Response)) {
	var request api.KeyRequest
	err := json.Unmarshal(payload, &request)
	target, revoke := wire.DecodeCellID(request.Revoke)
	_, known := k.host.Member(target)
	refuse := func(errno uint16, text string) { reply(controller.Failure(errno, text)) }
	switch self := k.host.Self(); {
	case err != nil || request.Revoke != "" && !revoke || len(request.Authorization) > authorizationMax:
		refuse(api.ErrorInvalid, "malformed key request")
	case self.Booting:
		refuse(api.ErrorBusy, "this cell is still syncing with the cluster: try again in a moment")
	case self.Leaving:
		refuse(api.ErrorInvalid, "this cell is leaving or was revoked: run the command on another member")
	case !revoke && k.host.Epoch().Number == math.MaxUint32:
		refuse(api.ErrorInvalid, "a compromised member has exhausted the key numbers: run `colloid cells revoke`")
	case !revoke:
		k.rotate()
		k.respond(0, reply)
	case target == self.ID:
		refuse(api.ErrorInvalid, "a cell cannot revoke itself: run the command on another member")
	case k.Revoked(target):
		k.respond(target, reply)
	case !known && k.admittedBy[target] == nil && request.Authorization == nil: // an admin can admit an ID in advance
		refuse(api.ErrorInvalid, "no cell has this ID: see `colloid cells`")
	case k.MayRevoke != nil && !k.MayRevoke(target, request.Authorization):
		refuse(api.ErrorPermission, "the revocation needs an administrator's signature: see `colloid help trust`")
	default:
		name, value := k.record(kindRevocation, target, request.Authorization)
		k.host.Write(name, value, func(err error) {
			if err != nil {
				reply(k.host.WriteFailure("revocation", err))
				return
			}
			k.KeyChanged(schema.FamilyMember, []byte(name))
			k.reconcile() // before the record is gossiped under the old key
			k.respond(target, reply)
		})
	}
}

// respond replies once the new key is durable. revoked is 0 for a plain rotation.
func (k *Keyring) respond(revoked wire.CellID, reply func(controller.Response)) {
	answer := api.KeyReply{Rotations: k.host.Epoch().Number}
	if revoked != 0 {
		k.describeExposure(revoked, &answer)
	}
	k.host.AfterKeySaved(func(err error) {
		if err != nil {
			reply(controller.Failure(api.ErrorIO, "the new key is in use, but this cell could not save it: "+err.Error()))
			return
		}
		reply(controller.JSON(answer))
	})
}

func (k *Keyring) describeExposure(revoked wire.CellID, answer *api.KeyReply) {
	if k.Secrets != nil {
		answer.Secrets = k.Secrets()
	}
	ids := slices.Collect(maps.Keys(k.admittedBy))
	for m := range k.host.Members() {
		ids = append(ids, m.ID)
	}
	slices.Sort(ids)
	for _, id := range slices.Compact(ids) {
		if !k.trusts(id) {
			continue
		}
		answer.Remaining = append(answer.Remaining, id.String())
		if slices.Contains(k.admittedBy[id], revoked) {
			answer.Admitted = append(answer.Admitted, id.String())
		}
	}
}
