package workload

import (
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"colloid.net/internal/workload/syntax"
)

// Journal sends the output of a workload to the journal of its host, with the fields of Docker's driver journald. The zero value
// leaves that to host policy.
type Journal struct {
	Name string // CONTAINER_NAME
	Tag  string // CONTAINER_TAG
}

// JournalNumber stands for the number of a container, from 1, in the fields of a Journal.
const JournalNumber = "{number}"

const journalFieldMax = 255 // bytes

// Fields returns the fields of a replica's entries, as NAME=value.
func (j Journal) Fields(slot uint16) []string {
	if j == (Journal{}) {
		return nil
	}

	expand := strings.NewReplacer(JournalNumber, strconv.Itoa(int(slot)+1)).Replace
	return []string{"CONTAINER_NAME=" + expand(j.Name), "CONTAINER_TAG=" + expand(j.Tag)}
}

func readJournal(r *blockReader, s *syntax.Statement) {
	r.spec.Journal = Journal{Name: s.Arguments[0].Text, Tag: s.Arguments[len(s.Arguments)-1].Text}
}

func (s *Spec) checkJournal(l *problems) {
	if s.Journal == (Journal{}) {
		return
	}

	for _, field := range []string{s.Journal.Name, s.Journal.Tag} {
		isOneLine := utf8.ValidString(field) && !strings.ContainsFunc(field, unicode.IsControl)
		l.need(isOneLine && field != "" && len(field) <= journalFieldMax, "journal",
			"invalid name or tag %.80q, expected one line of 1 to %d bytes", field, journalFieldMax)
	}
	l.need(!s.DiscardsOutput, "journal", "discard_output leaves nothing to send; remove one of the two")
}

// The record has the length of the name, the name and the tag.
func encodeJournal(w *tlvWriter, kind byte, s *Spec) {
	if s.Journal != (Journal{}) {
		w.put(kind, append(appendText(nil, s.Journal.Name), s.Journal.Tag...))
	}
}

func decodeJournal(r *reader, s *Spec) {
	s.Journal = Journal{Name: string(r.text()), Tag: r.remainder()}
}
