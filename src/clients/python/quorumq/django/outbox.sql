-- The output of `quorumq relay migrate --print`. A test compares the two.
DO $$
BEGIN
  PERFORM pg_advisory_xact_lock(hashtext('quorumq.outbox'));
  IF to_regclass('quorumq.outbox') IS NOT NULL THEN RETURN; END IF;
  IF current_setting('server_version_num')::int < 130000
    OR current_setting('server_encoding') <> 'UTF8' THEN
    RAISE 'the outbox needs PostgreSQL 13 or later, and a database with the encoding UTF8';
  END IF;
  IF to_regnamespace('quorumq') IS NULL THEN CREATE SCHEMA quorumq; END IF;

  -- New tasks. Applications insert the last three columns.
  CREATE TABLE quorumq.outbox (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    created_at timestamptz NOT NULL DEFAULT statement_timestamp(),
    queue text NOT NULL,
    payload json NOT NULL,
    options json
  ) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
          autovacuum_vacuum_cost_delay = 0);
  -- Without compression, a relay knows the size of a row before it reads it.
  ALTER TABLE quorumq.outbox ALTER payload SET STORAGE EXTERNAL, ALTER options SET STORAGE EXTERNAL;

  -- Tasks that could not be created at once.
  CREATE TABLE quorumq.outbox_deferred (
    LIKE quorumq.outbox INCLUDING STORAGE,
    order_key text,
    in_doubt_since timestamptz,
    retained_seconds float8,
    error text,
    is_refused boolean NOT NULL,
    PRIMARY KEY (id)
  ) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
          autovacuum_vacuum_cost_delay = 0);
  CREATE INDEX ON quorumq.outbox_deferred (order_key, id) WHERE order_key IS NOT NULL;
  CREATE INDEX ON quorumq.outbox_deferred (order_key) WHERE is_refused;

  -- The rows that relays are sending.
  CREATE TABLE quorumq.outbox_claims (
    number bigint PRIMARY KEY,
    ids bigint[] NOT NULL,
    is_deferred boolean NOT NULL,
    takeovers int NOT NULL DEFAULT 0,
    claimed_at timestamptz NOT NULL,
    expires_at timestamptz NOT NULL
  ) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
          autovacuum_vacuum_cost_delay = 0);

  CREATE TABLE quorumq.outbox_counters (
    is_only_row boolean PRIMARY KEY DEFAULT true,
    last_claim bigint NOT NULL,
    last_deferred_claim bigint NOT NULL
  );

  -- Tools that reset a test database truncate tables, and may restart their ids.
  EXECUTE format('CREATE VIEW quorumq.outbox_format AS SELECT 1 AS format, %L::uuid AS id',
    gen_random_uuid());
  CREATE FUNCTION quorumq.empty_outbox() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN DELETE FROM quorumq.outbox_deferred; DELETE FROM quorumq.outbox_claims; RETURN NULL; END';
  CREATE TRIGGER empty_outbox AFTER TRUNCATE ON quorumq.outbox EXECUTE FUNCTION quorumq.empty_outbox();
END
$$;
