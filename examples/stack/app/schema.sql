-- Runs for every release, and a job may run more than once, so each statement is idempotent.
CREATE TABLE IF NOT EXISTS visits (id bigserial PRIMARY KEY, page text NOT NULL);
CREATE TABLE IF NOT EXISTS releases (name text PRIMARY KEY);

\getenv release RELEASE
INSERT INTO releases VALUES (:'release') ON CONFLICT DO NOTHING;
