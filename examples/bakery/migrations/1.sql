CREATE TABLE products (name text PRIMARY KEY);

CREATE TABLE orders (
    placed   timestamptz NOT NULL DEFAULT now(),
    customer text NOT NULL,
    product  text NOT NULL REFERENCES products
);

INSERT INTO products VALUES ('Baguette'), ('Croissant');
