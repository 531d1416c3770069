version: "2"

run:
  timeout: 20m
  build-tags: [giouring]

linters:
  default: none
  enable:
    - errcheck
    - forbidigo
    - gocognit
    - staticcheck
    - unused
  settings:
    forbidigo:
      forbid:
        - pattern: ^time\.(Sleep|After|Tick|NewTicker|NewTimer)$
          msg: wait with client.Session.Await, or with client.Poll if no session can watch the condition
    gocognit:
      min-complexity: 30
    staticcheck:
      # The checks that staticcheck enables by default, and package comments (ST1000).
      checks: [all, "-QF*", -ST1003, -ST1016, -ST1020, -ST1021, -ST1022, -ST1023]
  exclusions:
    presets:
      - std-error-handling
    rules:
      # The CLI's commands have one way to wait.
      - path-except: ^cli/
        linters: [forbidigo]
      - path: ^cli/(client|host|verify)/|_test\.go
        linters: [forbidigo]
      # A test is a list of cases and checks, which gocognit counts as branches. Its assertions catch a failed set-up.
      - path: _test\.go
        linters: [errcheck, gocognit]
      # An error of the CLI ends with its remedy, which is a sentence on a line of its own.
      - path: ^cli/
        text: ^ST1005
        linters: [staticcheck]
      # So does an error that a daemon sends to the CLI.
      - path: ^(addons/backup|internal/trust|ipc/api|meshd|runnerd|volumed)/
        text: ^ST1005.*punctuation
        linters: [staticcheck]
      # These functions are over the limit. Remove an entry when you split its function, and add none.
      - text: '\.(signals|add|joinSeeds|usual|converse)` is high'
        path: instances/exec|authority/authority|daemon/seeds|nat/port_preservation|image/fetch
        linters: [gocognit]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
