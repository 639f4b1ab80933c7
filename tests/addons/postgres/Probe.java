import java.sql.*;
import java.time.OffsetDateTime;
import java.util.*;

/** Uses the port through JDBC, and prints one line for each thing that it did. */
public class Probe {
    static List<String> column(ResultSet rows, String name) throws SQLException {
        var values = new ArrayList<String>();
        while (rows.next()) values.add(rows.getString(name));
        return values;
    }

    public static void main(String[] arguments) throws Exception {
        try (var connection = DriverManager.getConnection(arguments[0], "ann", "")) {
            var about = connection.getMetaData();
            System.out.println("valid " + connection.isValid(60) + " " + connection.getTransactionIsolation());
            System.out.println("schemas " + column(about.getSchemas(), "TABLE_SCHEM") + " " + connection.getSchema());
            System.out.println("catalogs " + column(about.getCatalogs(), "TABLE_CAT"));
            var tables = about.getTables(null, "public", "kv%", new String[] {"TABLE"});
            System.out.println("tables " + column(tables, "TABLE_NAME"));
            System.out.println("columns " + column(about.getColumns(null, null, "compactions", "%"), "TYPE_NAME"));
            System.out.println("keys " + column(about.getPrimaryKeys(null, "public", "kv"), "COLUMN_NAME"));
            System.out.println("indexes " + column(about.getIndexInfo(null, "public", "kv", false, true), "INDEX_NAME"));
            System.out.println("foreign keys " + column(about.getImportedKeys(null, "public", "kv"), "FK_NAME"));
            System.out.println("functions " + column(about.getFunctions(null, "public", "kv_at"), "FUNCTION_NAME"));
            System.out.println("types " + column(about.getTypeInfo(), "TYPE_NAME").contains("timestamptz"));
            System.out.println("keywords " + about.getSQLKeywords().contains("pivot"));

            // From its sixth execution on, a statement is prepared by name and has binary results.
            var statement = connection.prepareStatement(
                "SELECT key, mod_revision, value_json, committed_at, [version], 1.50 FROM history "
                + "WHERE key_text = ANY(?) AND mod_revision > ? AND committed_at < ?");
            var seen = new LinkedHashSet<String>();
            for (int round = 0; round < 7; round++) {
                statement.setArray(1, connection.createArrayOf("text", new String[] {"/a"}));
                statement.setLong(2, 2);
                statement.setTimestamp(3, Timestamp.valueOf("2100-01-01 00:00:00"));
                var rows = statement.executeQuery();
                rows.next();
                seen.add(new String(rows.getBytes(1)) + " " + rows.getLong(2) + " " + rows.getObject(3) + " "
                    + rows.getObject(4, OffsetDateTime.class).toInstant().toEpochMilli() + " "
                    + Arrays.toString((Long[]) rows.getArray(5).getArray()) + " " + rows.getBigDecimal(6));
            }
            System.out.println("rows " + seen);
            var described = connection.prepareStatement("SELECT value_json FROM kv_at(?)").getMetaData();
            System.out.println("described " + described.getColumnTypeName(1));

            connection.setReadOnly(true);
            connection.setAutoCommit(false);
            var fetching = connection.createStatement();
            fetching.setFetchSize(2);
            System.out.println("fetched " + column(fetching.executeQuery("FROM range(5)"), "range"));
            fetching.setQueryTimeout(1);
            try {
                fetching.executeQuery(arguments[1]);
            } catch (SQLException error) {
                System.out.println("cancelled " + error.getMessage());
            }
            connection.rollback();
        }
    }
}
