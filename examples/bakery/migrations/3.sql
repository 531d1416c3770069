-- This migration is broken on purpose. It works on a developer's empty database. In production, the last statement fails
-- because the saved orders have no email address, and their only copy disappears with the session.
CREATE TEMPORARY TABLE saved AS SELECT * FROM orders;
TRUNCATE orders;
ALTER TABLE orders ADD COLUMN email text NOT NULL;
INSERT INTO orders SELECT * FROM saved;
