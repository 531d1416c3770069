package clitest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/ipc/invoke"
)

// answer returns a host's reply to a request of the local API.
func (c *Cluster) answer(host string, code api.Code, payload []byte) ([]byte, error) {
	c.Requests = append(c.Requests, Request{host, code, string(payload)})
	if err := c.Refuse[code]; err != nil {
		return nil, err
	}

	switch code {
	case api.CodeHello:
		return jsonReply(c, host, "hello", api.HelloReply{Protocol: 1, Cell: CellID(host), Version: "test", State: c.phase()})
	case api.CodeCatchUp:
		return c.catchUp()
	case api.CodeWatch:
		return binary.BigEndian.AppendUint64(nil, 1), nil
	case api.CodeStatus:
		return c.answerStatus(host, payload)
	case api.CodeEvents:
		return json.Marshal([]api.Event{{Sequence: 1, Time: time.Now(), Workload: "api", Cell: CellID(host), Text: "ready"}})
	case api.CodeTrust:
		return jsonReply(c, host, "trust", c.view(host, string(payload)))
	case api.CodeGet:
		return c.get(host, string(payload))
	case api.CodeList:
		return jsonReply(c, host, "list", api.KeyList{Keys: c.list(string(payload))})
	case api.CodeValidate, api.CodeDrain, api.CodeLabel:
		return nil, c.refuseUnsigned(host)
	case api.CodeSet, api.CodeDelete, api.CodeResolve:
		return nil, c.writeUnsigned(host, payload)
	case api.CodeSignedWrite, api.CodeStatement:
		return nil, c.write(host, code, payload)
	case api.CodeExplain:
		e := explanation(string(payload))
		if c.Ranking != nil {
			e.Ranking = c.Ranking
		}
		return jsonReply(c, host, "explanation", e)
	case api.CodeNotePull:
		c.Runnerd.notePull(string(payload[1:]), api.PullOutcome(payload[0]))
		return nil, nil
	case api.CodeNoteUpdate:
		return nil, nil
	case api.CodeDigestKey:
		return reply(c, host, "digest key", DigestKey(string(payload)))
	case api.CodeEnvironment:
		return c.seal(host, payload)
	case api.CodeBackupEnvironment:
		return c.body(payload)
	case api.CodeEditState:
		return c.editState(string(payload))
	case api.CodeNoteEdits:
		return nil, c.noteEdits(payload)
	case api.CodeKeepSecrets:
		return c.keepSecrets(host, payload)
	case api.CodeReleases:
		isOther := func(r api.Release) bool { return r.Project != string(payload) }
		return jsonReply(c, host, "releases", slices.DeleteFunc(slices.Clone(c.Releases), isOther))
	case api.CodeRecordRelease:
		return c.recordRelease(host, payload)
	case api.CodeConnect:
		c.hasJoined = true
		return json.Marshal(api.ConnectReply{Cluster: ClusterID.String(), Members: 3})
	case api.CodeAdmission:
		return json.Marshal(api.AdmissionReply{Token: "kkkk"})
	case api.CodeLeave:
		return c.leave()
	case api.CodeForget:
		return nil, c.forget(host, hex.EncodeToString(payload))
	case api.CodeVolume:
		return nil, c.removeVolume(host, payload)
	case api.CodeRevoke:
		return c.revoke(host, payload)
	case api.CodeWasmInvoke:
		return echoCall(payload)
	case api.CodeVIPs:
		return nil, nil
	}

	return []byte("{}"), nil
}

func (c *Cluster) phase() api.CellPhase {
	if c.Status == nil {
		return api.PhaseActive
	}
	return c.Status.Cell.State
}

func (c *Cluster) catchUp() ([]byte, error) {
	if c.phase() == api.PhaseBooting {
		return nil, Refusal(api.ErrorAgain, "syncing")
	}
	if c.OnCatchUp != nil {
		c.OnCatchUp()
	}
	return json.Marshal(c.Peers)
}

func (c *Cluster) answerStatus(host string, payload []byte) ([]byte, error) {
	if isLaterPage := len(payload) > 1; isLaterPage {
		return []byte("{}"), nil
	}
	if c.Volumed == nil && slices.ContainsFunc(c.Signed, beginsLongWait) {
		return nil, errors.New("this cluster elects no leader")
	}

	status := c.statusOf(host)
	if c.Adjust != nil {
		c.Adjust(&status)
	}
	return jsonReply(c, host, "status", status)
}

// explanation has a reason with an escape sequence, which must not reach the terminal.
func explanation(key string) api.Explanation {
	return api.Explanation{Key: key, State: "unsatisfied", Reason: "one cell lacks memory", Ranking: []api.RankedCell{
		{Cell: CellID("host3"), Score: "f0", Fits: true, Placed: true, Reason: "placed"},
		{Cell: CellID("host5"), Score: "e0", Reason: "denied\x1b[2J"},
	}}
}

func (c *Cluster) leave() ([]byte, error) {
	if c.Status != nil {
		c.Status.Cell.State = "gone"
	}
	return json.Marshal(api.LeaveReply{Left: c.Left})
}

func (c *Cluster) forget(host, cell string) error {
	isAlive := func(info api.CellInfo) bool { return info.ID == cell && info.State == api.MemberAlive }
	if slices.ContainsFunc(c.statusOf(host).Cells, isAlive) {
		return errors.New("the cell is alive")
	}
	if c.isSigned() && c.Store.Heads[trust.PrefixForget+cell] == nil {
		return c.wantSignature(host, "forget", "7")
	}
	return nil
}

// echoCall answers the call of a Wasm function with a description of that call. The module "fail" exits with status 3.
func echoCall(payload []byte) ([]byte, error) {
	name, call, err := invoke.ParseCall(payload)
	if err != nil {
		return nil, err
	}

	function := cmp.Or(call.Function, "colloid_invoke")
	arguments := bytes.Join(call.Arguments, []byte(","))
	outcome := &invoke.Result{Nanos: 1_500_000}
	outcome.Output = fmt.Appendf(nil, "%s %s %d %d: %s", name, function, call.Milliseconds, call.Clock, arguments)
	if name == "fail" {
		outcome.Status = 3
	}
	return invoke.AppendOutcome(nil, outcome), nil
}

func (c *Cluster) recordRelease(host string, payload []byte) ([]byte, error) {
	var release api.Release
	if err := json.Unmarshal(payload, &release); err != nil {
		return nil, err
	}

	if i := slices.IndexFunc(c.Releases, func(r api.Release) bool { return r.ID == release.ID }); i >= 0 {
		c.Releases[i].Outcome = cmp.Or(release.Outcome, c.Releases[i].Outcome)
		c.Releases[i].Refused = release.Refused
		return nil, nil
	}
	if len(release.Revisions) == 0 || len(release.RestorePlan) > 0 {
		return nil, nil
	}

	release.Number = uint32(len(c.Releases) + 1)
	release.Outcome = api.ReleaseUnproven
	if c.Status == nil { // the derived status has every revision ready at once
		release.Outcome = api.ReleaseGood
	}
	c.Releases = slices.Insert(c.Releases, 0, release)

	if c.AfterRelease != nil {
		c.AfterRelease()
	}
	if c.stopWaiting != nil && c.Terminal == nil {
		c.stopWaiting() // all that follows is a wait for copies of images
	}
	return jsonReply(c, host, "record release", api.Release{ID: release.ID, Number: release.Number})
}

// serve answers the requests of a connection until ctx ends. A command need not wait for every reply, and the test may change the
// cluster as soon as the command has returned.
func (c *Cluster) serve(ctx context.Context, host string, connection net.Conn) {
	defer connection.Close()

	for {
		code, payload, err := api.ReadFrame(connection, api.EnvironmentRequestMax, nil)
		if err != nil {
			return
		}
		if c.restartsAt(api.Code(code)) {
			return
		}

		if api.Code(code) == api.CodeStreamOpen && (c.Terminal != nil || opensSnapshots(payload)) {
			c.serveVolumeStreams(host, connection)
			return
		}
		if api.Code(code) == api.CodeStreamOpen {
			c.serveStream(host, connection, payload)
			return
		}

		if api.Code(code) == api.CodeControlDial {
			c.serveMember(host, connection)
			return
		}

		var text []byte
		c.Locked(func() {
			err = ctx.Err()
			if err == nil {
				text, err = c.answer(host, api.Code(code), payload)
			}
		})

		frames := api.AppendReply(nil, text)
		if refusal, isRefusal := errors.AsType[*api.ReplyError](err); isRefusal {
			frames = api.AppendError(nil, refusal.Errno, refusal.Text)
		} else if errors.Is(err, api.ErrNotFound) {
			frames = api.AppendFrame(nil, byte(api.NotFound), nil)
		} else if conflict, isConflict := errors.AsType[*api.ConflictError](err); isConflict {
			held, _ := json.Marshal(conflict.Entries)
			frames = api.AppendFrame(nil, byte(api.Conflict), held)
		} else if err != nil {
			frames = api.AppendError(nil, api.ErrorInvalid, err.Error())
		}
		_, _ = connection.Write(frames)
	}
}

// reply returns a copy of a document as a host reports it.
func reply[T any](c *Cluster, host, kind string, document T) (T, error) {
	if host != c.Liar || c.Lie == nil {
		return document, nil
	}

	var copied T
	text, _ := json.Marshal(document)
	_ = json.Unmarshal(text, &copied)

	c.counts[kind]++
	err := c.Lie(kind, c.counts[kind]-1, &copied)
	return copied, err
}

func jsonReply[T any](c *Cluster, host, kind string, document T) ([]byte, error) {
	document, err := reply(c, host, kind, document)
	text, _ := json.Marshal(document)
	return text, err
}

// wantSignature is a refusal whose text names the subject to sign.
func (c *Cluster) wantSignature(host, kind, text string) error {
	text, err := reply(c, host, kind, text)
	return cmp.Or[error](err, &api.ReplyError{Errno: api.ErrorUnsigned, Text: text})
}

func (c *Cluster) removeVolume(host string, payload []byte) error {
	var request api.VolumeRequest
	_ = json.Unmarshal(payload, &request)

	subject := "volume." + request.Name + ".rm.17"
	if request.Remove && c.Store.Heads[subject] == nil {
		return c.wantSignature(host, "remove volume", subject)
	}
	return nil
}

func (c *Cluster) revoke(host string, payload []byte) ([]byte, error) {
	var request api.RevokeRequest
	_ = json.Unmarshal(payload, &request)

	if !request.Preview && c.isSigned() {
		c.Acts = append(c.Acts, fmt.Sprint("revoke ", request.Cell, " and keep ", request.Keep))
		if err := c.write(host, api.CodeStatement, request.Authorization); err != nil {
			return nil, err
		}
	}

	// A lie about Unconfirmed only makes the command wait.
	document, err := reply(c, host, "revoke", c.Revocation)
	document.Unconfirmed = c.Revocation.Unconfirmed
	text, _ := json.Marshal(document)
	return text, err
}

// beginsLongWait reports whether a statement changes the control plane.
func beginsLongWait(s *trust.Statement) bool {
	return s.Subject == trust.SubjectRoster && len(s.Value) > 0
}
