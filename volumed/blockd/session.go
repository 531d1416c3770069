package blockd

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"

	"colloid.net/internal/audit"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

// sessionsMax limits the open sessions, each of which has a buffer and may have the index of a snapshot.
const sessionsMax = 256

// session serves a holder.Session. Its client is volumed, which may be compromised.
type session struct {
	volume *volume // nil if this host has no replica
	image  view    // nil until one is opened
	shared uint64  // the ID under which the image has been shared, or 0
	buffer []byte
	lost   *undo.LostBlocksError // of the last verification; may be nil
	// audit durably records a destructive action, or the reason why it is refused.
	audit func(action string, refusal error)
}

// serveSession answers calls until the connection closes.
func (d *Daemon) serveSession(conn io.ReadWriteCloser, group string) {
	defer conn.Close()
	defer d.sessions.Add(-1)
	if d.sessions.Add(1) > sessionsMax {
		return
	}

	s := &session{volume: d.volume(group)}
	s.audit = func(action string, refusal error) {
		action = fmt.Sprintf("volume %s: %s", group, action)
		if refusal != nil {
			d.process.Audit.Denied(audit.Source{}, action, refusal.Error())
		} else {
			d.process.Audit.Record(audit.Source{}, action, "allowed")
		}

		d.process.Audit.Flush()
		d.process.Pace()
	}
	s.serve(conn)
}

func (s *session) serve(conn io.ReadWriter) {
	defer s.closeImage()

	s.buffer = make([]byte, holder.ExtentSize)
	for {
		var call holder.Call
		input, err := holder.ReadMessage(conn, &call, holder.CallMax, s.buffer)
		if err != nil {
			return
		}

		result, output, err := s.execute(call, input)
		if err != nil {
			result, output = holder.Result{Error: sessionError(err)}, nil
		}
		if holder.WriteMessage(conn, result, output) != nil {
			return
		}
	}
}

func sessionError(err error) *holder.Error {
	described := holder.ErrorOf(err)
	switch {
	case errors.Is(err, undo.ErrNotFound):
		described.Code = holder.ErrNoSnapshot
	case errors.Is(err, undo.ErrUntrusted):
		described.Code = holder.ErrUntrusted
	case undo.IsLoss(err), errors.Is(err, replica.ErrLost):
		described.Code = holder.ErrLostBlocks
	case errors.Is(err, undo.ErrNoSpace):
		described.Code = holder.ErrNoSpace
	}
	return described
}

func (s *session) execute(call holder.Call, input []byte) (result holder.Result, output []byte, err error) {
	if s.volume == nil {
		return result, nil, errNoReplica
	}

	switch call.Method {
	case holder.MethodList:
		result.Listing, err = s.volume.listSnapshots()
		result.Listing.Lineage = s.volume.lineage()
	case holder.MethodOpen:
		result, err = s.open(call.ID)
	case holder.MethodRead:
		output, err = s.read(call)
		if call.OmitsZeros && store.IsZero(output) {
			result.IsZeros, output = true, nil
		}
	case holder.MethodWrite, holder.MethodZero, holder.MethodShare:
		if s.image != nil {
			result, err = s.changeImage(call, input)
			break
		}
		fallthrough
	default:
		result, err = s.executeAsOwner(call, input)
	}
	return result, output, err
}

func (s *session) executeAsOwner(call holder.Call, input []byte) (result holder.Result, err error) {
	h, err := s.volume.openHistory()
	if err != nil {
		return result, err
	}
	defer h.giveUpSpace()

	r := restorer{h, call.Mount}
	switch call.Method {
	case holder.MethodTake:
		result.Snapshot, err = h.take(call.Snapshot)
	case holder.MethodKeep:
		err = h.log.Keep(call.Destination, call.ID, call.Base)
	case holder.MethodDelete:
		s.audit(fmt.Sprintf("delete snapshot %016x", call.ID), h.mayDelete())
		err = h.delete(call.ID)
	case holder.MethodChanges:
		result.Changes, err = h.changes(call.Base, call.ID)
	case holder.MethodVerify:
		result.Size, err = r.verify(call.ID, call.Undo)
		s.lost, _ = errors.AsType[*undo.LostBlocksError](err)
	case holder.MethodWaive:
		if s.lost != nil {
			err = h.log.Waive(call.ID, s.lost.Count)
		}
	case holder.MethodRollBack:
		s.audit(fmt.Sprintf("roll back to snapshot %016x", call.ID), r.mayRollBack(call.ID, call.Undo))
		err = r.rollBack(call.ID, call.Undo)
	case holder.MethodReset:
		call.Undo.Discard = true
		s.audit(fmt.Sprintf("roll back to snapshot %016x", call.ID), r.mayRollBack(call.ID, call.Undo))
		err = r.reset(call.ID, call.Undo)
	case holder.MethodBeginImport:
		s.audit("replace the data", nil)
		err = r.beginImport(call.Size, call.Undo)
	case holder.MethodWrite:
		err = r.write(input, call.Range.Offset)
	case holder.MethodZero:
		err = r.zero(call.Range)
	case holder.MethodCommit:
		err = r.commit(call.Undo)
	case holder.MethodAbandon:
		err = r.abandon()
	case holder.MethodRestart:
		err = restartLineage(h.log)
	case holder.MethodBeginSalvage:
		err = r.beginSalvage()
	case holder.MethodEndSalvage:
		h.isSalvaging.Store(false)
	case holder.MethodLost:
		result.Changes, err = h.lostBlocks()
	case holder.MethodAdopt:
		err = r.adopt(call.Range)
	default:
		err = fmt.Errorf("unknown method %.40q", call.Method)
	}
	return result, err
}

func (s *session) open(id uint64) (holder.Result, error) {
	s.closeImage()
	opened, err := s.volume.openView(id)
	if err != nil {
		return holder.Result{}, err
	}

	s.image = opened
	described := opened.describe()
	return holder.Result{Snapshot: described.Snapshot, Size: described.Size, Ranges: described.Used}, nil
}

// changeImage serves the calls that turn the opened image into a backup. None of them reaches the volume.
func (s *session) changeImage(call holder.Call, input []byte) (result holder.Result, err error) {
	switch call.Method {
	case holder.MethodWrite:
		return result, s.image.Write(input, call.Range.Offset)
	case holder.MethodZero:
		return result, s.image.Zero(call.Range.Offset, call.Range.Length)
	}

	s.image.forgetFailures() // the client has seen each, and has replaced the blocks that it could not read
	s.shared = rand.Uint64() | 1
	s.volume.sharedViews.Store(s.shared, s.image)
	s.image = nil
	result.Snapshot.ID = s.shared
	return result, nil
}

func (s *session) closeImage() {
	if s.shared != 0 {
		unused, _ := s.volume.sharedViews.LoadAndDelete(s.shared)
		s.image, _ = unused.(view)
		s.shared = 0
	}

	if s.image != nil {
		s.image.close()
		s.image = nil
	}
}

func (s *session) read(call holder.Call) ([]byte, error) {
	if call.Range.Length < 0 || call.Range.Length > int64(len(s.buffer)) {
		return nil, undo.ErrRange
	}

	p := s.buffer[:call.Range.Length]
	if s.image != nil {
		return p, s.image.Read(p, call.Range.Offset)
	}

	h, err := s.volume.openHistory()
	if err != nil {
		return nil, err
	}
	return p, restorer{h, call.Mount}.read(p, call.Range.Offset)
}
