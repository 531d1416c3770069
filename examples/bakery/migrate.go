package main

import (
	"context"
	"embed"
	"fmt"
	"log"
	"strings"

	"github.com/jackc/pgx/v5/pgxpool"
)

//go:embed migrations
var migrations embed.FS

// migrate runs the migrations that the database lacks, up to the given version.
func migrate(ctx context.Context, db *pgxpool.Pool, version int) error {
	conn, err := db.Acquire(ctx)
	if err != nil {
		return err
	}
	defer conn.Release()

	if _, err := conn.Exec(ctx, "CREATE TABLE IF NOT EXISTS migrations (version int PRIMARY KEY)"); err != nil {
		return err
	}

	var current int
	if err := conn.QueryRow(ctx, "SELECT coalesce(max(version), 0) FROM migrations").Scan(&current); err != nil {
		return err
	}

	for next := current + 1; next <= version; next++ {
		if err := runMigration(ctx, conn, next); err != nil {
			return fmt.Errorf("migration %d: %w", next, err)
		}
		log.Printf("migration %d: done", next)
	}

	return nil
}

// runMigration commits each statement separately, as psql does. That is how migration 3 can fail halfway; a real
// application should use a transaction.
func runMigration(ctx context.Context, conn *pgxpool.Conn, version int) error {
	script, err := migrations.ReadFile(fmt.Sprintf("migrations/%d.sql", version))
	if err != nil {
		return err
	}

	for statement := range strings.SplitSeq(string(script), ";") {
		if _, err := conn.Exec(ctx, statement); err != nil {
			return err
		}
	}

	_, err = conn.Exec(ctx, "INSERT INTO migrations VALUES ($1)", version)
	return err
}
