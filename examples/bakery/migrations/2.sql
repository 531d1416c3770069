INSERT INTO products VALUES ('Cinnamon bun');
