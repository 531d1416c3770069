package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// wikiStart is how long the wiki needs before it listens, as many self-hosted applications do.
const wikiStart = 6 * time.Second

// sqlite runs a statement in the wiki's database.
func sqlite(statement string) (string, error) {
	output, err := exec.Command("/usr/bin/sqlite3", "-cmd", ".timeout 10000", "/wiki/db", statement).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("sqlite3: %w: %s", err, output)
	}
	return string(output), nil
}

// wiki stores each article as an uploaded file and a row in SQLite.
func wiki(ctx context.Context) error {
	const attachments = "/wiki/attachments"
	switch _, flaw := release(); flaw {
	case "drops-tables":
		_, err := sqlite("DROP TABLE IF EXISTS articles")
		return cmp.Or(err, errors.New("the new schema is incomplete"))
	case "cannot-migrate":
		return errors.New("the table articles is missing")
	}

	time.Sleep(wikiStart)
	if err := os.MkdirAll(attachments, 0o755); err != nil {
		return err
	}
	if _, err := sqlite("PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS articles (id text PRIMARY KEY)"); err != nil {
		return err
	}

	handle("PUT /articles/{id}", func(r *http.Request) (string, error) {
		id := filepath.Base(r.PathValue("id"))
		if err := store(attachments, id, r.Body); err != nil {
			return "", err
		}
		return sqlite(fmt.Sprintf("INSERT INTO articles VALUES ('%s')", strings.ReplaceAll(id, "'", "''")))
	})

	// An article counts only if it has both its row and its intact file.
	handle("GET /articles", func(*http.Request) (string, error) {
		rows, err := sqlite("SELECT id FROM articles")
		if err != nil {
			return "", err
		}

		digests, err := listDigests(attachments)
		intact := slices.Sorted(strings.FieldsSeq(digests))
		ids := slices.DeleteFunc(strings.Fields(rows), func(id string) bool {
			_, found := slices.BinarySearch(intact, id)
			return !found
		})
		return strings.Join(ids, "\n"), err
	})

	return serve(ctx)
}
