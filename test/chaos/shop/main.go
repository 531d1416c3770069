// Command shop is the application that "make year" deploys. Its argument selects a part: web, files, wiki, worker,
// migrate or report. The file /release holds the number of the release and its flaw. The flaws drops-tables and
// cannot-migrate affect the parts migrate and wiki, and all others the part web.
package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
)

func main() {
	parts := map[string]func(context.Context) error{
		"web": web, "files": files, "wiki": wiki, "worker": worker, "migrate": migrate, "report": report,
	}
	if len(os.Args) != 2 || parts[os.Args[1]] == nil {
		log.Fatal("usage: shop web|files|wiki|worker|migrate|report")
	}

	ctx, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	if err := parts[os.Args[1]](ctx); err != nil {
		log.Fatal(err)
	}
}

func release() (number, flaw string) {
	text, _ := os.ReadFile("/release") // the clients notice an empty number
	number, flaw, _ = strings.Cut(string(text), " ")
	return number, flaw
}

// query runs a statement on a new connection, and returns its single column of text, one row to a line.
func query(ctx context.Context, statement string, arguments ...any) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()

	conn, err := pgx.Connect(ctx, "host=db user=postgres sslmode=disable")
	if err != nil {
		return "", err
	}
	defer conn.Close(ctx)

	rows, _ := conn.Query(ctx, statement, arguments...) // CollectRows returns the error
	lines, err := pgx.CollectRows(rows, pgx.RowTo[string])
	return strings.Join(lines, "\n"), err
}

// insist repeats a statement until the database has run it.
func insist(ctx context.Context, statement string, arguments ...any) error {
	for {
		_, err := query(ctx, statement, arguments...)
		if err == nil || ctx.Err() != nil {
			return err
		}

		log.Print(err)
		time.Sleep(time.Second)
	}
}

const addEntry = "INSERT INTO entries VALUES ($1, $2) ON CONFLICT DO NOTHING"

func migrate(ctx context.Context) error {
	switch _, flaw := release(); flaw {
	case "drops-tables":
		return insist(ctx, "DROP TABLE IF EXISTS entries")
	case "cannot-migrate":
		return errors.New("the table entries is missing")
	}

	if err := insist(ctx, "CREATE TABLE IF NOT EXISTS entries (kind text, id text, PRIMARY KEY (kind, id))"); err != nil {
		return err
	}

	number, _ := release()
	return insist(ctx, addEntry, "migrations", number)
}

func report(ctx context.Context) error {
	return insist(ctx, addEntry, "reports", fmt.Sprint(time.Now().Unix()))
}

// worker ships every order.
func worker(ctx context.Context) error {
	const ship = `INSERT INTO entries SELECT 'shipments', id FROM entries WHERE kind = 'orders'
		EXCEPT SELECT * FROM entries WHERE kind = 'shipments' ON CONFLICT DO NOTHING`
	for insist(ctx, ship) == nil {
		time.Sleep(time.Second)
	}

	return nil // it was told to stop
}

func handle(pattern string, answer func(*http.Request) (string, error)) {
	http.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		text, err := answer(r)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		fmt.Fprint(w, text)
	})
}

// serve answers requests until it is told to stop, and then finishes those in flight.
func serve(ctx context.Context) error {
	server := &http.Server{Addr: ":8000"}
	failed := make(chan error, 1)
	go func() { failed <- server.ListenAndServe() }()

	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		return server.Shutdown(context.Background())
	}
}

func web(ctx context.Context) error {
	number, flaw := release()
	switch flaw {
	case "never-ready":
		<-ctx.Done()
		return nil
	case "crashes":
		return errors.New("this release cannot start")
	case "crashes-later":
		time.AfterFunc(4*time.Second, func() { log.Fatal("this release crashes") })
	}

	secret, err := os.ReadFile("/run/secrets/key")
	if err != nil {
		return err
	}

	handle("GET /version", func(*http.Request) (string, error) {
		return fmt.Sprintf("release %s with secret %s", number, secret), nil
	})
	handle("GET /{kind}", func(r *http.Request) (string, error) {
		return query(r.Context(), "SELECT id FROM entries WHERE kind = $1", r.PathValue("kind"))
	})
	handle("PUT /orders/{id}", func(r *http.Request) (string, error) {
		added, err := query(r.Context(), addEntry+" RETURNING id", "orders", r.PathValue("id"))
		if err == nil && added == "" {
			return query(r.Context(), addEntry, "duplicates", r.PathValue("id"))
		}
		return "", err
	})
	return serve(ctx)
}

const uploads = "/uploads"

func files(ctx context.Context) error {
	handle("GET /uploads", func(*http.Request) (string, error) { return listDigests(uploads) })
	handle("PUT /uploads/{id}", func(r *http.Request) (string, error) {
		return "", store(uploads, filepath.Base(r.PathValue("id")), r.Body)
	})
	return serve(ctx)
}

// store returns when an upload and its name are on disk.
func store(path, name string, content io.Reader) error {
	file, err := os.Create(filepath.Join(path, name))
	if err != nil {
		return err
	}
	defer file.Close()

	if _, err := io.Copy(file, content); err != nil {
		return err
	}
	if err := file.Sync(); err != nil {
		return err
	}

	directory, err := os.Open(path)
	if err != nil {
		return err
	}
	defer directory.Close()

	return directory.Sync()
}

// listDigests returns the SHA-256 of each file's content, so that a damaged file counts as lost.
func listDigests(directory string) (string, error) {
	// Unlike a glob, this fails if the volume does, and an outage is not mistaken for a loss.
	entries, err := os.ReadDir(directory)
	if err != nil {
		return "", err
	}

	var list strings.Builder
	for _, entry := range entries {
		content, err := os.ReadFile(filepath.Join(directory, entry.Name()))
		if err != nil {
			return "", err
		}
		fmt.Fprintf(&list, "%x\n", sha256.Sum256(content))
	}

	return list.String(), nil
}
