package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"
)

// graceful listens on port 8080 after one delay. At SIGTERM it lets its open requests finish, however long they take, and exits
// after the other delay. Its last step is a POST to the URL in $SAVE_TO, if that is set.
func graceful(startDelay, stopDelay string) error {
	start, startErr := time.ParseDuration(startDelay)
	stop, stopErr := time.ParseDuration(stopDelay)
	if err := errors.Join(startErr, stopErr); err != nil {
		return err
	}

	ctx := terminated()
	time.Sleep(start)

	http.HandleFunc("GET /", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, os.Getenv("VERSION")) })
	http.HandleFunc("GET /events", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		_ = http.NewResponseController(w).Flush() // the client has left if it fails
		<-r.Context().Done()
	})
	http.HandleFunc("POST /", func(w http.ResponseWriter, r *http.Request) {
		size, _ := io.Copy(io.Discard, r.Body) // the client compares the size
		fmt.Fprint(w, size)
	})

	server := &http.Server{Addr: ":8080", ReadHeaderTimeout: 5 * time.Second}
	failed := make(chan error, 1)
	go func() { failed <- server.ListenAndServe() }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}

	if err := server.Shutdown(context.Background()); err != nil {
		return err
	}
	time.Sleep(stop)

	if url := os.Getenv("SAVE_TO"); url != "" {
		response, err := http.Post(url, "text/plain", strings.NewReader("saved\n"))
		if err != nil {
			return err
		}
		return response.Body.Close()
	}
	return nil
}
