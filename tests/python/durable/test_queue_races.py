"""A queue that is deleted while it is being created."""


from deployment import Deployment
from timer_site import QUEUE, TimerNode

# Stands for a deletion that comes between the creation of a queue and the read of its row.
DELETE_THE_FIRST_QUEUE = """
    CREATE SEQUENCE @creations;
    CREATE FUNCTION delete_first() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN RETURN CASE WHEN nextval('@creations') > 1 THEN NEW END; END $$;
    CREATE TRIGGER delete_first BEFORE INSERT ON @queue FOR EACH ROW EXECUTE FUNCTION delete_first();
"""


def test_a_push_creates_its_queue_again_if_that_is_deleted_at_once(tmp_path, database):
    with Deployment(TimerNode, tmp_path, database) as site:
        node = site.start()
        site.sql(DELETE_THE_FIRST_QUEUE)
        assert node.push("kept")["status"] == "queued"
        assert [(message["data"], message["partition"]) for message in node.messages()] == [("kept", "Default")]
        assert site.sql("SELECT name, (SELECT last_value FROM @creations) FROM @queue") == f"{QUEUE}|2"
