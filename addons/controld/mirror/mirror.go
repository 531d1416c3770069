// Package mirror copies the ledger to PostgreSQL. Nothing waits for the mirror, and nothing in it affects the cluster.
//
// A row's key is the entry's hash and rows are only inserted. Several members can therefore write at once, and the
// entries that a restore from an older backup discards stay in the table. The view colloid_changes omits them: it follows
// the hashes back from the newest epoch.
package mirror

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"colloid.net/internal/control/ledger"
	"colloid.net/internal/trust"
)

const (
	interval  = time.Second
	timeout   = 10 * time.Second // of one statement
	batchSize = 500

	createTable = `CREATE TABLE IF NOT EXISTS colloid_ledger (
		hash text PRIMARY KEY, cluster text NOT NULL, chain text NOT NULL, number bigint NOT NULL,
		time timestamptz NOT NULL, actor text NOT NULL, action text NOT NULL, subject text, detail text,
		buffered boolean NOT NULL, entry jsonb NOT NULL, previous text NOT NULL);
		CREATE OR REPLACE VIEW colloid_changes AS WITH RECURSIVE history AS (
			(SELECT DISTINCT ON (cluster) * FROM colloid_ledger WHERE chain = 'change'
				ORDER BY cluster, (entry->>'epoch')::bigint DESC, number DESC)
			UNION SELECT l.* FROM colloid_ledger l JOIN history ON l.hash = history.previous
		) SELECT * FROM history`
	insertRows = `INSERT INTO colloid_ledger
		SELECT e->>'hash', $1, $2, (e->>'number')::bigint, to_timestamp((e->>'time')::bigint / 1000.0),
			e->>'actor', e->>'action', e->>'subject', e->>'detail', e ? 'buffered', e,
			lag(e->>'hash', 1, $4::text) OVER (ORDER BY (e->>'number')::bigint)
		FROM jsonb_array_elements($3::jsonb) e ON CONFLICT DO NOTHING`
	findRow   = `SELECT FROM colloid_ledger WHERE hash = $1`
	findTable = `SELECT WHERE to_regclass('colloid_ledger') IS NOT NULL`
)

// Source returns a cluster's ID and its committed entries.
type Source func() (trust.ID, ledger.Chains)

// Run copies entries to the database at url until ctx is cancelled. It calls report about once a second, with nil if
// the mirror is current. Errors do not contain the password.
func Run(ctx context.Context, url string, source Source, report func(error)) {
	var s session
	defer s.close()

	for ctx.Err() == nil {
		err := s.update(ctx, url, source)
		if err != nil {
			s.close()
		}

		report(err)
		select {
		case <-ctx.Done():
		case <-time.After(interval):
		}
	}
}

// session is one connection. Each begins with the oldest entry, because the database may have lost any row meanwhile.
type session struct {
	connection *pgx.Conn
	copied     [2]ledger.Link
}

func (s *session) close() {
	if s.connection != nil {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		s.connection.Close(ctx)
	}
	*s = session{}
}

func (s *session) exec(ctx context.Context, statement string, arguments ...any) (rows int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	tag, err := s.connection.Exec(ctx, statement, arguments...)
	return tag.RowsAffected(), err
}

func (s *session) connect(ctx context.Context, url string) error {
	config, err := pgx.ParseConfig(url)
	if err != nil { // the outer error quotes the URL
		return fmt.Errorf("invalid URL: %w", cmp.Or(errors.Unwrap(err), errors.New("check its parameters")))
	}

	config.ConnectTimeout = cmp.Or(config.ConnectTimeout, timeout)
	s.connection, err = pgx.ConnectConfig(ctx, config)
	if err != nil {
		return err
	}

	// Even with IF NOT EXISTS, CREATE needs a privilege that an insert-only role lacks.
	found, err := s.exec(ctx, findTable)
	if err == nil && found == 0 {
		_, err = s.exec(ctx, createTable)
	}

	return err
}

func (s *session) update(ctx context.Context, url string, source Source) error {
	if s.connection == nil {
		if err := s.connect(ctx, url); err != nil {
			return err
		}
	}

	cluster, chains := source()
	for i, chain := range chains {
		if found, err := s.exec(ctx, findRow, s.copied[i].Hash.String()); err != nil {
			return err
		} else if found == 0 || len(chain.After(s.copied[i])) == len(chain.Entries) {
			s.copied[i] = chain.Start
		}

		for batch := range slices.Chunk(chain.After(s.copied[i]), batchSize) {
			rows, _ := json.Marshal(batch) // has only strings and integers
			_, err := s.exec(ctx, insertRows, cluster.String(), ledger.Names[i], string(rows), s.copied[i].Hash.String())
			if err != nil {
				return err
			}
			s.copied[i] = batch[len(batch)-1].Link
		}
	}

	return nil
}
