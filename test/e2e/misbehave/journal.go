package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"time"
)

// journal listens on port 8080 after a delay. POST durably appends its body to /data/journal, and GET returns that file.
// Like many real servers, it dies at SIGTERM without finishing its requests.
func journal(delay string) error {
	pause, err := time.ParseDuration(delay)
	if err != nil {
		return err
	}
	time.Sleep(pause)

	const path = "/data/journal"
	file, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND|os.O_SYNC, 0o644)
	if err != nil {
		return err
	}

	http.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) { http.ServeFile(w, r, path) })
	http.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, os.Getenv("VERSION")) })
	http.HandleFunc("POST /{$}", func(w http.ResponseWriter, r *http.Request) {
		entry, err := io.ReadAll(r.Body)
		if err == nil {
			_, err = file.Write(entry)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	})

	return http.ListenAndServe(":8080", nil)
}
