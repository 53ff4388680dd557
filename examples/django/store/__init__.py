"""A shop in which every committed order is charged once, and is either shipped or refunded."""
